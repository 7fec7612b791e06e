// A program that uses everything in the released C++ header. It must compile against the current one, with and without
// exceptions. New functions and fields need no line here until they are released.
#include "onceflight.hpp"

using namespace onceflight;
using namespace std::chrono_literals;
using std::uint32_t, std::uint64_t;
using Bytes = std::string_view;

static_assert(forever == milliseconds::max());

#if ONCEFLIGHT_EXCEPTIONS

void options(Options &it)
{
    it.completed_ttl(1s).lease(1s).heartbeat(true).max_lead(1s).store_timeout(1s).offer(1s).max_in_flight(1).max_waiters(1);
    it.max_completed(1).max_completed_bytes(1).max_key_len(1).max_response_len(1).on_cancel(OnCancel::promote);
    it.on_cancel(OnCancel::fail_all).on_lease_expired(OnLeaseExpired::take_over).on_lease_expired(OnLeaseExpired::hold);
    const onceflight_options *raw = it.get();
}

void error(const Error &it)
{
    const std::runtime_error &base = Error(ONCEFLIGHT_E_STALE, "detail");
    const std::int32_t code = it.code();
    const char *name = it.name();
}

void response(const Response &it, onceflight_response *owned)
{
    Response copy = it, taken(owned), moved = std::move(taken), none;
    copy = it;
    const std::int32_t status = it ? it.status() : 0;
    const Bytes body = it.body();
    const onceflight_response *raw = it.get();
}

// Nobody can return a value from here, so these calls must have none.
void settled(Lead &it)
{
    return it.complete(0, "body");
}

void request(const Table &table)
{
    Request it("key");
    it.key = Bytes("other");
    it.fingerprint = Bytes("payload");
    it.timeout = it.lease.value_or(1s) + it.ttl.value_or(1s);
    it.same_thread = it.recover = true;
    const onceflight_request raw = it.raw();
    const Outcome outcomes[] = {table.begin("text"), table.begin(std::string("text")), table.begin(Bytes("text"))};
}

void lead(Lead &it)
{
    Lead none, moved = std::move(none);
    none = std::move(moved);
    const onceflight_lead id = it ? it.id() : 0;
    it.complete(0, "body"), it.complete_for(0, "body", 1s), it.cancel(), it.cancel_with(0, "body"), it.abandon();
    it.abandon_with(0, "body"), it.decline(), it.renew(1s), it.checkpoint("half");
    const Lead::Details details = it.details();
    const uint64_t fence = details.fence;
    const uint32_t attempt = details.attempt;
    const Response checkpoint = details.checkpoint;
}

void outcome(Outcome &it)
{
    const bool all[] = {it.leads(), it.shared(), it.replayed(), it.pending(), it.bypassed(), it.failed()};
    const std::int32_t code = it.code();
    Lead lead = std::move(it.lead());
    const Response &response = it.response();
}

void answer(const Answer &it)
{
    switch (it.role()) {
    case Role::led:
    case Role::shared:
    case Role::replayed:
    case Role::bypassed:
    case Role::overtaken:
    case Role::unrecorded:;
    }
    const std::int32_t status = it.status();
    const Bytes body = it.body();
}

void table()
{
    Table plain, it(Options().lease(1s)), moved = std::move(plain);
    plain = Table::open("memory:"), moved = Table::open("memory:", Options());
    const Outcome outcome = it.begin("key");
    const Answer text = it.run("key", [] { return std::string("text"); });
    const Answer body = it.run(Request("key"), [] { return Body{200, "text"}; });
    it.forget("key"), it.close();
    const onceflight_stats stats = it.stats();
    const onceflight_table *raw = it.get();
}

void queue(const Table &table)
{
    const Queue it(table);
    const Outcome outcome = it.begin("key", 7);
    std::optional<Event> event = it.next(1s);
    event = it.next();
    const uint64_t tag = event->tag;
    const Outcome &ended = event->outcome;
    it.leave(7);
    const int fd = it.fd();
    const onceflight_queue *raw = it.get();
}

void sessions()
{
    const SessionLimits limits =
        SessionLimits().max_sessions(1).window(1).timeout(1s).max_response_len(1).max_session_bytes(1).max_bytes(1);
    const onceflight_session_limits *raw_limits = limits.get();
    Sessions plain, it(limits);
    const uint64_t incarnation = it.register_client("client", "nonce", 1s);
    SessionRequest request{"client", incarnation, 1, 0, "a digest"}, named;
    named.client = named.digest = "client";
    named.incarnation = named.seq = named.ack = 1;
    const Answer text = it.apply(request, 1s, [] { return std::string("text"); });
    const Answer body = it.apply(request, 1s, [] { return Body{200, "text"}; });
    std::optional<Response> response = it.begin(request, 1s);
    it.record(request, 200, "text");
    response = it.peek("client", incarnation, 1);
    it.keep_alive("client", incarnation, 1s), it.unregister("client");
    const uint64_t expired = it.expire(1s);
    const Response snapshot = it.snapshot();
    plain = Sessions::restore(snapshot.body());
    it.save([](std::optional<Bytes> client, std::optional<Bytes> row) {});
    plain = Sessions::load("table", std::vector<Bytes>{"row"});
    const onceflight_session_stats stats = it.stats();
    onceflight_sessions *raw = it.get();
}

void functions(const std::uint8_t *secret)
{
    std::string key = request_key("GET", "/"), digest = fingerprint({"field"}), text = sql("sqlite:", "schema");
    key = request_key("GET", "/", {"Name: value"}, "body", secret), digest = fingerprint({"field"}, secret);
}
#endif

// The rest covers 5f91736, where every call that can fail returns a Fallible.

#define RETURNS(call, ...) static_assert(std::is_same_v<decltype(call), __VA_ARGS__>, #call)
#define FALLIBLE(call, ...) RETURNS(call, Fallible<__VA_ARGS__>)

template <typename T>
constexpr bool is_copyable = std::is_copy_constructible_v<T> && std::is_copy_assignable_v<T>;
template <typename T>
constexpr bool is_movable = std::is_nothrow_move_constructible_v<T> && std::is_move_assignable_v<T>;

static_assert(is_copyable<Options> && is_copyable<Response> && is_copyable<Request> && is_copyable<Answer>);
static_assert(is_copyable<Result<int>> && is_copyable<SessionLimits> && is_copyable<SessionRequest> && is_copyable<Error>);
static_assert(is_movable<Table> && is_movable<Lead> && is_movable<Outcome> && is_movable<Queue> && is_movable<Sessions>);
static_assert(std::is_base_of_v<Error, WorkFailed> && std::is_constructible_v<WorkFailed, Bytes>);
static_assert(std::is_base_of_v<Ran, Answer> && std::is_base_of_v<Ran, Result<int>>);
static_assert(std::is_base_of_v<milliseconds, Duration> && Duration() == 0ms && Duration(1h) == 60min);
static_assert(Duration(std::chrono::hours::max()) == forever);
static_assert(Duration(1ns) == 1ms);
static_assert(std::is_same_v<Fallible<int>, std::conditional_t<ONCEFLIGHT_EXCEPTIONS, int, Expected<int>>>);

void expected(Expected<int> it, const Expected<Body> &body, const Error &error)
{
    const Expected<int> value = 7, failed = error;
    const Expected<void> done, not_done = error;
    const Expected<int>::value_type numbers[] = {it.value(), *it, value.value(), *value, *std::move(it), body->status};
    const bool all[] = {it.has_value(), bool(it), done.has_value(), bool(done)};
    RETURNS(it.error(), const Error &);
    RETURNS(done.error(), const Error &);
    done.value(), *done;
}

void later_options(Options &it)
{
    it.stale_for(1s).renew_before(1s).open_timeout(1s).open_late().open_late(false).log_wait_after(1s);
    it.at_most_once().at_most_once(false).completed_ttl(forever);
    const Options temporary = Options().lease(1s);
}

void later_lead(Lead &it, const Lead &constant)
{
    FALLIBLE(it.complete(0, "body"), void);
    FALLIBLE(it.complete_counted(0, "body"), uint64_t);
    FALLIBLE(it.complete_for(0, "body", 1s), void);
    FALLIBLE(it.complete_unkept(0), void);
    FALLIBLE(it.cancel(), void);
    FALLIBLE(it.cancel_with(0, "body"), void);
    FALLIBLE(it.abandon(), void);
    FALLIBLE(it.abandon_with(0, "body"), void);
    FALLIBLE(it.decline(), void);
    FALLIBLE(it.renew(1s), void);
    FALLIBLE(it.checkpoint("half"), void);
    FALLIBLE(it.set_failure("text"), void);
    FALLIBLE(constant.last_failure(), Response);
    FALLIBLE(constant.details(), Lead::Details);
    RETURNS(constant.followers(), uint64_t);
}

// A temporary returns an owned value, so that no view dangles.
void results(Response response, Outcome outcome, Answer answer, Result<int> number, Result<std::vector<int>> range)
{
    RETURNS(std::move(response).body(), std::string);
    RETURNS(std::move(answer).body(), std::string);
    RETURNS(std::move(outcome).response(), Response);
    RETURNS(*number, const int &);
    RETURNS(*std::move(range), std::vector<int>);
    RETURNS(range->size(), std::size_t);
    RETURNS(number.share(), const std::shared_ptr<const int> &);
    RETURNS(std::move(number).share(), std::shared_ptr<const int>);
    RETURNS(number.role(), Role);
    RETURNS(answer.kept(), bool);
    RETURNS(answer.followers(), uint64_t);
    const auto [status, data] = Body{200, "text"};
    const Body body{status, Body().data};
}

void later_table(const Table &it, const Options &options)
{
    FALLIBLE(Table::create(), Table);
    FALLIBLE(Table::create(options), Table);
    FALLIBLE(Table::open("memory:"), Table);
    FALLIBLE(Table::open("memory:", options), Table);
    FALLIBLE(it.begin("key"), Outcome);
    FALLIBLE(it.forget("key"), void);
    FALLIBLE(it.close(), void);
    FALLIBLE(it.close_wait(), void);
    FALLIBLE(it.close_wait(1s), void);
    FALLIBLE(it.stats(), onceflight_stats);
    const Fallible<Answer> bytes[] = {
        it.run("key", [] {}),
        it.run("key", [] { return "text"; }),
        it.run("key", [] { return Bytes("text"); }),
        it.run("key", [](Lead &) { return Body{200, "text"}; }),
        it.run("key", []() -> Expected<std::string> { return "text"; }),
        it.run("key", []() -> Expected<void> { return {}; }),
        it.run("key", [] {}, __FILE__),
    };
    const Fallible<Result<int>> objects[] = {
        it.run("key", [] { return 7; }),
        it.run("key", [](Lead &) { return 7; }),
        it.run("key", []() -> Expected<int> { return 7; }),
    };
    const Fallible<Result<std::unique_ptr<int>>> move_only = it.run("key", [] { return std::make_unique<int>(7); });
}

// These functions were not overloaded, so a program could take their addresses.
constexpr auto create_table = &Table::create;
constexpr auto close_table = &Table::close_wait;

void later_queue(const Table &table, const Queue &it)
{
    FALLIBLE(Queue::create(table), Queue);
    FALLIBLE(it.begin("key", 7), Outcome);
    FALLIBLE(it.next(), std::optional<Event>);
    FALLIBLE(it.leave(7), void);
}

void later_sessions(Sessions &it, const Sessions &constant, const SessionRequest &request)
{
    const SessionLimits limits = SessionLimits().refuse_when_full();
    const auto put = [](std::optional<Bytes> client, std::optional<Bytes> row) {};
    static_cast<void>(it.save(put)), static_cast<void>(it.save(put, [] {}));
    const Fallible<Answer> applied = it.apply(request, 1s, [] { return "text"; });
    FALLIBLE(Sessions::create(), Sessions);
    FALLIBLE(Sessions::create(limits), Sessions);
    FALLIBLE(Sessions::restore("snapshot"), Sessions);
    FALLIBLE(Sessions::load("table", {"row"}), Sessions);
    FALLIBLE(it.register_client("client", "nonce", 1s), uint64_t);
    FALLIBLE(it.begin(request, 1s), std::optional<Response>);
    FALLIBLE(it.record(request, 200, "text"), void);
    FALLIBLE(it.abandon(request), void);
    FALLIBLE(constant.peek(request), std::optional<Response>);
    FALLIBLE(constant.peek("client", 1, 1), std::optional<Response>);
    FALLIBLE(it.keep_alive("client", 1, 1s), void);
    FALLIBLE(it.unregister("client"), void);
    FALLIBLE(it.unregister("client", 1), void);
    FALLIBLE(it.set_limits(limits), void);
    FALLIBLE(it.upgrade(), void);
    FALLIBLE(it.expire(1s), uint64_t);
    FALLIBLE(constant.snapshot(), Response);
    FALLIBLE(it.start_clock(), void);
    FALLIBLE(constant.clock(), milliseconds);
    FALLIBLE(constant.stats(), onceflight_session_stats);
}

FALLIBLE(request_key("GET", "/"), std::string);
FALLIBLE(fingerprint({"field"}), std::string);
FALLIBLE(sql("sqlite:", "schema"), std::string);
FALLIBLE(next_log_line(), std::optional<std::string>);
FALLIBLE(next_log_line(1s), std::optional<std::string>);

// The rest covers 182a19c.

static_assert(is_copyable<Cached<int>> && std::is_constructible_v<Cached<std::string>, std::in_place_t, int, char>);

void cache(const Table &table, const Cached<int> &number)
{
    RETURNS(table.get(), const onceflight_table *);
    FALLIBLE(table.get("key"), std::optional<Response>);
    FALLIBLE(table.get<int>("key"), std::shared_ptr<const int>);
    FALLIBLE(table.get<std::string>("key"), std::shared_ptr<const std::string>);
    FALLIBLE(table.get<std::shared_ptr<int>>("key"), std::shared_ptr<const std::shared_ptr<int>>);
    FALLIBLE(table.insert("key", "text"), void);
    FALLIBLE(table.insert("key", Body{200, "text"}), void);
    FALLIBLE(table.insert("key", 7, sizeof(int), __FILE__), void);
    FALLIBLE(table.clear(), void);
    RETURNS(Cached(7).ttl(1s).weight(4), Cached<int>);
    RETURNS(number.weight(4).ttl(1s), Cached<int>);
    const Fallible<Result<int>> object = table.run("key", [] { return Cached(7).ttl(1s); });
    const Fallible<Result<std::string>> text = table.run("key", [] { return Cached(std::string("text")); });
    const Fallible<Result<std::shared_ptr<int>>> pointer = table.run("key", [] { return std::make_shared<int>(7); });
}

// The rest covers 82f168f.

void invalidation(const Table &table)
{
    FALLIBLE(table.forget_if("key", "text"), void);
    FALLIBLE(table.forget_if("key", 7), void);
    RETURNS(Options().evict_by_popularity().evict_by_popularity(false), Options &);
}

// The rest covers the releases from ccb6520 to a46b73a. asio.cpp covers their onceflight-asio.hpp.

// A program may share a Table with plugins that were built with another release's header.
static_assert(sizeof(Table) == sizeof(std::pair<std::shared_ptr<void>, bool>));

void typed_outcome(const Outcome &outcome)
{
    FALLIBLE(outcome.result<int>(), std::shared_ptr<const int>);
    const Fallible<std::shared_ptr<const int>> numbers[] = {outcome.result<int>(), outcome.result<const int>()};
    const Fallible<std::shared_ptr<const std::string>> text = outcome.result<std::string>();
}

#if ONCEFLIGHT_EXCEPTIONS
#include "onceflight-async.hpp"

static_assert(std::is_default_constructible_v<Dispatcher> && std::is_nothrow_destructible_v<Dispatcher>);
static_assert(is_copyable<Promise<int>> && is_movable<Promise<int>> && std::is_nothrow_copy_constructible_v<Promise<int>>);
static_assert(is_copyable<Wait> && is_movable<Wait> && std::is_nothrow_default_constructible_v<Wait>);

template <typename T, typename Received>
constexpr bool delivers = std::is_same_v<typename Promise<T>::result_type, Received>;

static_assert(delivers<void, Answer> && delivers<std::string, Answer> && delivers<Bytes, Answer> && delivers<Body, Answer>);
static_assert(delivers<int, Result<int>> && delivers<Cached<std::string>, Result<std::string>>);
static_assert(delivers<Expected<int>, Result<int>> && delivers<Expected<void>, Answer>);

void promises(const Promise<int> &number, const Promise<void> &nothing, const Promise<Body> &body, const Error &error,
              const Promise<Expected<int>> &fallible, const Promise<Expected<void>> &fallible_nothing,
              const Promise<Cached<int>> &cached, const Promise<std::unique_ptr<int>> &move_only)
{
    RETURNS(number.set_value(7), void);
    RETURNS(nothing.set_value(), void);
    RETURNS(number.set_exception(nullptr), void);
    static_assert(noexcept(number.set_value(7)) && noexcept(nothing.set_value()) && noexcept(number.set_exception(nullptr)));
    number.set_exception(std::make_exception_ptr(error));
    nothing.set_value();
    body.set_value({200, "text"});
    fallible.set_value(7);
    fallible.set_value(error);
    fallible_nothing.set_value({});
    cached.set_value(Cached(7).ttl(1s));
    move_only.set_value(std::make_unique<int>(7));
}

void callbacks(const Dispatcher &dispatcher, const Table &table, const Request &request, const Wait &wait)
{
    const auto work = [](Promise<int> promise) { promise.set_value(7); };
    const auto on_result = [](Result<int>) {};
    const auto on_error = [](std::exception_ptr) {};
    RETURNS(dispatcher.run<int>(table, "key", work, on_result, on_error, __FILE__), Wait);
    static_assert(noexcept(dispatcher.run<int>(table, request, work, on_result, on_error, __FILE__)));
    dispatcher.run<int>(table, request, work, on_result, on_error);

    const auto move_only = [] { return [owned = std::make_unique<int>()](auto &&) mutable {}; };
    dispatcher.run<std::string>(table, std::string("key"), move_only(), move_only(), move_only());

    RETURNS(wait.cancel(), bool);
    static_assert(noexcept(wait.cancel()));
    wait.cancel();
}
#endif

static_assert(std::is_nothrow_default_constructible_v<Answer> && std::is_nothrow_default_constructible_v<Result<int>>);

void scoped_table(const std::string &url, const Options &options, std::string_view scope)
{
    FALLIBLE(Table::open(url, options, scope), Table);
}
