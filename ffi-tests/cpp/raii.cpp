// Ownership, exceptions, Table::run and Queue in C++. The C tests cover the library's own
// behaviour.
#include <array>
#include <atomic>
#include <functional>
#include <memory>
#include <thread>
#include <type_traits>

#include <poll.h>

#include "../c/check.h"
#include "../c/closed_port.h"
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

static_assert(!std::is_copy_constructible_v<Lead> && !std::is_copy_assignable_v<Lead>);
static_assert(std::is_nothrow_move_constructible_v<Lead> && std::is_nothrow_move_assignable_v<Lead>);
static_assert(!std::is_copy_constructible_v<Table> && std::is_nothrow_move_constructible_v<Table>);
static_assert(!std::is_copy_constructible_v<Queue> && std::is_nothrow_move_constructible_v<Queue>);
static_assert(std::is_copy_constructible_v<Response> && std::is_nothrow_move_constructible_v<Response>);

// Returns the code of the Error that the call throws, or 0.
std::int32_t thrown(const std::function<void()> &call)
{
    try {
        call();
    } catch (const Error &error) {
        CHECK(std::string_view(error.what()) != "");
        CHECK(std::string_view(error.name()) == onceflight_err_name(error.code()));
        return error.code();
    }
    return 0;
}

void await_waiting(const Table &table, std::uint64_t count)
{
    while (table.stats().waiting != count)
        std::this_thread::yield();
}

Request without_waiting(std::string_view key)
{
    Request request(key);
    request.timeout = 0ms;
    return request;
}

void dropped_lead_is_abandoned()
{
    Table table;
    {
        auto outcome = table.begin("key");
        CHECK(outcome.leads() && outcome.code() == ONCEFLIGHT_LEAD && outcome.lead() && !outcome.response());
        CHECK(outcome.lead().details().attempt == 1);
        EXPECT(ONCEFLIGHT_E_TIMEOUT, thrown([&] { (void)table.begin(without_waiting("key")); }));
    }
    auto next = table.begin("key");
    CHECK(next.leads() && next.lead().details().attempt == 2);
}

void lead_settles_once_and_then_is_empty()
{
    Table table(Options().completed_ttl(1h));
    Lead lead = std::move(table.begin("key").lead());
    lead.complete(200, "body");
    CHECK(!lead && lead.id() == 0);
    EXPECT(ONCEFLIGHT_E_STALE, thrown([&] { lead.complete(200, "again"); }));
    EXPECT(ONCEFLIGHT_E_NULL, thrown([] { Lead().cancel(); }));
    const auto replay = table.begin("key");
    CHECK(replay.replayed() && replay.response().status() == 200 && replay.response().body() == "body");
    table.forget("key");
    CHECK(table.begin("key").leads());
}

void moved_from_lead_is_empty()
{
    Table table;
    Lead first = std::move(table.begin("first").lead());
    Lead moved = std::move(first);
    CHECK(moved && !first); // NOLINT: The test is about the moved-from object.
    Lead second = std::move(table.begin("second").lead());
    moved = std::move(second);
    // The assignment abandoned the previous lead.
    CHECK(table.begin("first").lead().details().attempt == 2);
    Lead &same = moved;
    moved = std::move(same);
    CHECK(moved);
    moved.cancel();
    CHECK(table.stats().in_flight == 0);
}

void every_settlement_reaches_a_follower()
{
    Table table;
    const auto follow = [&](const std::function<void(Lead &)> &settle) {
        Lead lead = std::move(table.begin("key").lead());
        std::optional<Outcome> outcome;
        std::thread follower([&] { outcome.emplace(table.begin("key")); });
        await_waiting(table, 1);
        settle(lead);
        follower.join();
        return std::move(*outcome);
    };
    auto shared = follow([](Lead &lead) { lead.complete_for(1, "x", 0ms); });
    CHECK(shared.shared() && shared.response().status() == 1 && !shared.lead());
    CHECK(follow([](Lead &lead) { lead.decline(); }).bypassed());
    CHECK(follow([](Lead &lead) { lead.cancel(); }).leads());
    table.forget("key");
    auto received = follow([](Lead &lead) { lead.cancel_with(503, "not now"); });
    CHECK(received.shared() && received.response().status() == 503 && received.response().body() == "not now");
    received = follow([](Lead &lead) { lead.abandon_with(500, "broke"); });
    CHECK(received.shared() && received.response().status() == 500 && received.response().body() == "broke");
    CHECK(table.begin("key").lead().details().attempt == 2);
    table.forget("key");
    CHECK(follow([](Lead &lead) { lead.abandon(); }).lead().details().attempt == 2);
}

void lead_renews_lease_and_saves_checkpoint()
{
    Table table(Options().lease(1h));
    Lead late = std::move(table.begin("key").lead());
    late.checkpoint("half done");
    late.renew(1ms);
    auto successor = table.begin("key");
    const auto details = successor.lead().details();
    CHECK(details.attempt == 2 && details.fence > 0 && details.checkpoint.body() == "half done");
    EXPECT(ONCEFLIGHT_E_STALE, thrown([&] { late.complete(0, ""); }));
    CHECK(!late);
    successor.lead().renew(forever);
    successor.lead().cancel();
}

void response_counts_its_references()
{
    Response kept;
    CHECK(!kept && kept.body().empty() && kept.status() == 0);
    {
        Table table(Options().completed_ttl(1h));
        table.begin("key").lead().complete(3, "kept");
        const Response first = table.begin("key").response();
        const Response second = first; // NOLINT: The test is about the copy.
        kept = second;
        CHECK(kept.body().data() == first.body().data());
    }
    CHECK(kept && kept.status() == 3 && kept.body() == "kept");
    Response moved = std::move(kept);
    CHECK(moved.body() == "kept");
    moved = Response();
    CHECK(!moved);
}

void leads_and_queues_may_outlive_their_table()
{
    std::optional<Table> table(std::in_place);
    Lead lead = std::move(table->begin("key").lead());
    Queue queue(*table);
    CHECK(queue.begin("key", 7).pending());
    table.reset();
    const auto event = queue.next(forever);
    CHECK(event && event->tag == 7 && event->outcome.failed() && event->outcome.code() == ONCEFLIGHT_E_CLOSED);
    lead.complete(0, "nobody waits any more");
}

void table_may_be_destroyed_during_the_work()
{
    auto table = std::make_unique<Table>();
    const auto answer = table->run("key", [&] {
        table.reset();
        return std::string("done");
    });
    CHECK(answer.role() == Role::led && answer.body() == "done");

    table = std::make_unique<Table>();
    const auto object = table->run("key", [&] {
        table.reset();
        return 42;
    });
    CHECK(object.role() == Role::led && *object == 42);

    table = std::make_unique<Table>();
    bool rethrown = false;
    try {
        table->run("key", [&] {
            table.reset();
            throw std::logic_error("failed");
        });
    } catch (const std::logic_error &) {
        rethrown = true;
    }
    CHECK(rethrown);
}

void destroyed_table_wakes_followers()
{
    auto table = std::make_unique<Table>();
    Lead lead = std::move(table->begin("key").lead());
    std::int32_t code = 0;
    std::thread follower([&code, raw = table->get()] {
        onceflight_lead none = 0;
        onceflight_response *response = nullptr;
        const Request request("key");
        const auto raw_request = request.raw();
        code = onceflight_begin_request(raw, &raw_request, &none, &response);
    });
    await_waiting(*table, 1);
    table.reset();
    follower.join();
    EXPECT(ONCEFLIGHT_E_CLOSED, code);
}

void request_options_apply_to_the_call()
{
    Table table(Options().on_lease_expired(OnLeaseExpired::hold).completed_ttl(0s));
    Request request("key");
    request.fingerprint = "one";
    request.lease = 1ms;
    Lead late = std::move(table.begin(request).lead());
    Request other("key");
    other.fingerprint = "";
    other.timeout = 0ms;
    EXPECT(ONCEFLIGHT_E_MISMATCH, thrown([&] { (void)table.begin(other); }));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, thrown([&] { (void)table.begin(request); }));
    request.recover = true;
    request.ttl = 1h;
    table.begin(request).lead().complete(0, "recovered");
    CHECK(table.begin(request).replayed());
    // Any type that holds bytes can be a key.
    const std::string binary("\xff\0\x01", 3);
    CHECK(table.begin(binary).leads() && table.begin(std::string_view(binary).substr(1)).leads());
    CHECK(table.begin(std::string_view()).leads());
}

void run_does_the_work_once()
{
    constexpr int callers = 8;
    Table table;
    std::atomic<int> ran{0}, led{0}, shared{0};
    std::array<std::thread, callers> threads;
    for (auto &thread : threads) {
        thread = std::thread([&] {
            const auto answer = table.run("key", [&] {
                ++ran;
                // The work lasts until all other callers are waiting.
                await_waiting(table, callers - 1);
                return Body{201, "made"};
            });
            if (answer.status() == 201 && answer.body() == "made")
                ++(answer.role() == Role::led ? led : shared);
        });
    }
    for (auto &thread : threads)
        thread.join();
    CHECK(ran == 1 && led == 1 && shared == callers - 1);
    CHECK(table.stats().in_flight == 0);
}

void run_replays_within_ttl()
{
    Table table(Options().completed_ttl(1h));
    const auto first = table.run("key", [] { return std::string("body"); });
    const auto second = table.run("key", [] { return "never made"; });
    CHECK(first.role() == Role::led && first.status() == 0 && first.body() == "body");
    CHECK(second.role() == Role::replayed && second.body() == "body");
}

// Returns the exception that `work` throws if the leader and a follower catch the same object, or else null.
// The follower passes `other` as its work.
template <typename Work, typename Other>
std::exception_ptr caught_by_both(const Table &table, const Work &work, const Other &other)
{
    std::exception_ptr own, theirs;
    std::thread follower;
    try {
        (void)table.run("key", [&] {
            follower = std::thread([&] {
                try {
                    (void)table.run("key", other);
                } catch (...) {
                    theirs = std::current_exception();
                }
            });
            await_waiting(table, 1);
            return work();
        });
    } catch (...) {
        own = std::current_exception();
    }
    follower.join();
    return own == theirs ? own : nullptr;
}

template <typename Exception>
bool has_type(const std::exception_ptr &exception)
{
    try {
        if (exception)
            std::rethrow_exception(exception);
    } catch (const Exception &) {
        return true;
    } catch (...) {
    }
    return false;
}

struct NoSuchLevel : std::runtime_error {
    using runtime_error::runtime_error;
};

const char *again()
{
    return "again";
}

void exception_is_shared_but_not_cached()
{
    Table table(Options().completed_ttl(1h));
    CHECK(has_type<NoSuchLevel>(caught_by_both(table, []() -> std::string { throw NoSuchLevel("level 99"); }, again)));
    CHECK(table.run("key", again).body() == "again");
    CHECK(table.stats().in_flight == 0);
}

void returned_error_is_thrown()
{
    Table table;
    CHECK(has_type<Error>(caught_by_both(table, []() -> Expected<std::string> { return Error(404, "no level"); }, again)));
    CHECK(table.run("key", []() -> Expected<std::string> { return "found"; }).body() == "found");
}

void begin_receives_exception_message()
{
    Table table;
    const Queue queue(table);
    try {
        table.run("key", [&] {
            CHECK(queue.begin("key", 1).pending());
            throw NoSuchLevel("level 99");
        });
    } catch (const NoSuchLevel &) {
    }
    CHECK(queue.next(forever)->outcome.response().body() == "level 99");
}

void long_wait_is_logged()
{
    CHECK(!next_log_line());
    Table table(Options().log_wait_after(1ms));
    const Queue queue(table);
    const auto leader = table.begin("key");
    CHECK(queue.begin("key", 1).pending());
    const auto line = next_log_line(forever).value();
    CHECK(line.find("a caller has waited ") == 0 && line.find("is led from the thread") != std::string::npos);
}

void hold_does_not_repeat_work_that_threw()
{
    Table table(Options().on_lease_expired(OnLeaseExpired::hold).completed_ttl(0s));
    try {
        (void)table.run("key", []() -> std::string { throw std::runtime_error("no answer from the bank"); });
    } catch (const std::runtime_error &) {
    }
    EXPECT(ONCEFLIGHT_E_UNKNOWN, thrown([&] { (void)table.run("key", [] { return "charged twice"; }); }));
}

void anything_can_be_thrown()
{
    Table table(Options().max_response_len(10));
    const auto throws = [&](auto what) { return caught_by_both(table, [&]() -> std::string { throw what; }, again); };
    CHECK(has_type<int>(throws(42)) && has_type<NoSuchLevel>(throws(NoSuchLevel("longer than any response"))));
}

// This type can be neither copied nor moved.
struct Page {
    explicit Page(int pages) : pages(pages) { ++alive; }
    Page(const Page &) = delete;
    Page &operator=(const Page &) = delete;
    ~Page() { --alive; }
    int pages;
    static inline std::atomic<int> alive{0};
};

void run_shares_any_object()
{
    constexpr int callers = 8;
    Table table;
    std::atomic<int> ran{0}, followers{0};
    std::array<const Page *, callers> got{};
    std::array<std::shared_ptr<const Page>, callers> held;
    std::array<std::thread, callers> threads;
    for (std::size_t caller = 0; caller < callers; ++caller) {
        threads[caller] = std::thread([&, caller] {
            const auto page = table.run("key", [&] {
                ++ran;
                await_waiting(table, callers - 1);
                return Page(42);
            });
            followers += static_cast<int>(page.followers());
            got[caller] = &*page;
            held[caller] = page.share();
        });
    }
    for (auto &thread : threads)
        thread.join();
    CHECK(ran == 1 && followers == callers - 1 && got[0]->pages == 42 && Page::alive == 1);
    for (const auto *page : got)
        CHECK(page == got[0]);
    held = {};
    CHECK(Page::alive == 0);
}

void run_accepts_any_callable_and_return_type()
{
    Table table;
    int calls = 0;
    table.run("nothing", [&] { ++calls; });
    table.run("nothing, with the lead", [&](Lead &lead) { calls += static_cast<int>(lead.details().attempt); });
    CHECK(calls == 2 && table.run("nothing", [] {}).body().empty());

    const auto number = table.run("number", [] { return 7; });
    CHECK(number.role() == Role::led && *number == 7);
    const auto owner = table.run("owner", [text = std::make_unique<std::string>("moved in")]() mutable { return std::move(text); });
    CHECK(**owner == "moved in");
    const std::vector<int> numbers{1, 2, 3};
    const auto place = table.run("reference", [&]() -> const std::vector<int> & { return numbers; });
    CHECK(*place == numbers && &*place != &numbers); // The original may change or be destroyed later.
    CHECK(table.run("view", [] { return std::string_view("bytes"); }).body() == "bytes");
    std::function<std::string()> text = [] { return std::string("text"); };
    CHECK(table.run("function", text).body() == "text" && table.run("function", std::ref(text)).body() == "text");
    CHECK(table.run("member", &Lead::followers).role() == Role::led);
}

void max_duration_of_any_type_means_forever()
{
    using std::chrono::hours, std::chrono::minutes, std::chrono::seconds, std::chrono::duration;
    Table table(Options().completed_ttl(hours::max()).lease(minutes::max()));
    int made = 0;
    for (int caller = 0; caller < 3; ++caller)
        (void)table.run("prices", [&] { return ++made; });
    CHECK(made == 1);

    Request request("key");
    request.timeout = seconds::max();
    request.lease = request.ttl = duration<std::uint32_t, std::ratio<86400>>::max();
    const auto raw = request.raw();
    CHECK(request.timeout == forever && raw.timeout_ms == ONCEFLIGHT_FOREVER);
    CHECK(raw.lease_ms == ONCEFLIGHT_FOREVER && raw.ttl_ms == ONCEFLIGHT_FOREVER);
    request.timeout = 2h;
    request.timeout -= 1min;
    CHECK(request.timeout == 119min && request.raw().timeout_ms == 119 * 60 * 1000);
    request.timeout = -5s; // A negative timeout is clamped to zero.
    CHECK(request.raw().timeout_ms == 0);
}

void finer_duration_is_rounded_up()
{
    using Clock = std::chrono::steady_clock;
    const auto now = Clock::now();
    CHECK(Duration(1ns) == 1ms && Duration(2000us) == 2ms && Duration(2001us) == 3ms);
    CHECK(Duration(std::chrono::nanoseconds::max()) == forever);
    static_assert(!std::is_convertible_v<std::chrono::duration<double>, Duration>);

    Request request("key");
    request.timeout = (now + 1500us) - now;
    CHECK(request.raw().timeout_ms == 2);
    request.timeout = (now - 1500us) - now; // The deadline has passed.
    CHECK(request.raw().timeout_ms == 0);
    request.timeout = Clock::time_point::max() - now;
    CHECK(request.timeout > 24h * 365);
}

void unrepresentable_duration_is_rejected()
{
    using std::chrono::hours, std::chrono::seconds;
    const auto too_long = {hours::max() - 1h, hours(hours::max().count() / 3'600'000 + 1), hours::min()};
    for (const hours time : too_long) {
        EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { Options().completed_ttl(time); }));
        EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { Request("key").timeout = time; }));
        EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { Request("key").ttl = time; }));
    }
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { Options().completed_ttl(-1s); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { SessionLimits().timeout(-1s); }));
    EXPECT(0, thrown([] { Options().completed_ttl(hours(hours::max().count() / 3'600'000)); }));
}

void run_result_can_be_a_function_argument()
{
    Table table;
    const auto pages_of = [](const Page &page) { return page.pages; };
    CHECK(pages_of(*table.run("page", [] { return Page(42); })) == 42);
}

void run_result_can_be_iterated()
{
    Table table;
    const std::string name = "a sword with a rather long name";
    int right = 0;
    for (const auto &item : *table.run("items", [&] { return std::vector<std::string>(3, name); }))
        right += item == name;
    CHECK(right == 3);
    const auto shared = table.run("items", [&] { return std::vector<std::string>(3, name); }).share();
    CHECK(shared->size() == 3 && shared->back() == name);
}

void object_is_cached_for_its_ttl()
{
    Table table(Options().completed_ttl(1h).max_completed(2));
    const auto page = [&](const char *key, int pages) { return table.run(key, [&] { return Page(pages); }); };
    CHECK(page("one", 1)->pages == 1 && Page::alive == 1);
    CHECK(page("one", 2)->pages == 1 && page("one", 3).role() == Role::replayed);
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)table.run("one", [] { return 7; }); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)table.run("one", [] { return "text"; }); }));
    table.forget("one");
    CHECK(Page::alive == 0 && page("one", 4)->pages == 4);
    table.run("bytes", [] {});
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)page("bytes", 5); }));

    Request brief("brief");
    brief.ttl = 1ms;
    const auto again = [&] { return table.run(brief, [] { return Page(6); }).role() == Role::led; };
    CHECK(again());
    while (!again())
        std::this_thread::yield();
    for (int pages = 0; pages < 10; ++pages)
        (void)page(std::to_string(pages).c_str(), pages);
    CHECK(Page::alive <= 3); // One of the table's threads may still be destroying a page.
    table = Table();
    while (Page::alive != 0)
        std::this_thread::yield();
}

void expired_object_is_destroyed_in_background()
{
    Table table(Options().completed_ttl(1ms));
    (void)table.run("key", [] { return Page(1); });
    while (Page::alive != 0)
        std::this_thread::yield();
}

void close_wait_waits_for_destructors()
{
    struct Slow {
        std::atomic<int> &stage;
        const Table &table;
        std::int32_t &refused;
        ~Slow()
        {
            stage = 1;
            while (stage != 2)
                std::this_thread::yield();
            refused = thrown([this] { table.close_wait(); });
            stage = 3;
        }
    };
    std::atomic<int> stage{0};
    std::int32_t refused = 0;
    Table table(Options().completed_ttl(1ms));
    (void)table.run("key", [&] { return std::unique_ptr<Slow>(new Slow{stage, table, refused}); });
    while (stage != 1)
        std::this_thread::yield();
    EXPECT(ONCEFLIGHT_E_TIMEOUT, thrown([&] { table.close_wait(1ms); }));
    stage = 2;
    table.close_wait();
    CHECK(stage == 3);
    EXPECT(ONCEFLIGHT_E_WOULD_DEADLOCK, refused);
}

void object_work_shares_its_exception()
{
    Table table;
    CHECK(has_type<NoSuchLevel>(caught_by_both(table, []() -> Page { throw NoSuchLevel("no page"); }, [] { return Page(1); })));
    CHECK(table.run("key", [] { return Page(2); })->pages == 2);
}

void work_can_read_its_attempt_number()
{
    Table table;
    { auto lost = table.begin("key"); }
    const auto answer = table.run("key", [](Lead &lead) { return std::to_string(lead.details().attempt); });
    CHECK(answer.body() == "2");
}

// Builds a request from temporaries, which the request must copy.
Request payment_request(const std::string &order, const std::string &payload)
{
    Request request(order + "/payment of a customer");
    request.fingerprint = payload + " with more than a few bytes";
    return request;
}

void request_owns_its_data()
{
    Table table(Options().completed_ttl(1h));
    const auto pay = [&](const std::string &order) { return table.run(payment_request(order, "100"), [&] { return order; }); };
    const auto ada = pay("order-0001-ada"), bob = pay("order-0002-bob"), again = pay("order-0001-ada");
    CHECK(ada.body() == "order-0001-ada" && bob.body() == "order-0002-bob" && again.body() == ada.body());
    EXPECT(ONCEFLIGHT_E_MISMATCH, thrown([&] { (void)table.begin(payment_request("order-0001-ada", "999")); }));
}

// The accessors of a temporary return owned values, because a view would point to freed memory.
void values_taken_from_temporaries_do_not_dangle()
{
    const Table table;
    const auto ada = table.run("ada", [] { return std::string(100, 'a'); }).body();
    const auto bob = table.run("bob", [] { return std::string(100, 'b'); }).body();
    CHECK(ada == std::string(100, 'a') && bob == std::string(100, 'b'));
    const auto options = Options().completed_ttl(1h).lease(1h);
    const Table keeps{Options(options)};
    CHECK(keeps.run("key", [] {}).role() == Role::led);
    CHECK(keeps.run("key", [] {}).role() == Role::replayed);
}

// Converts to any type, like the values of JSON libraries, but must be shared as an object.
struct Json {
    template <typename T, typename = std::enable_if_t<std::is_same_v<T, std::string> || std::is_arithmetic_v<T>>>
    operator T() const
    {
        throw std::runtime_error("it is an object");
    }
};

void json_like_value_is_shared_as_object()
{
    const Table table(Options().completed_ttl(1h));
    int charged = 0;
    for (int call = 0; call < 3; ++call)
        (void)table.run("order", [&] { return ++charged, Json(); });
    EXPECT(1, charged);
}

void recursive_run_reports_deadlock()
{
    Table table;
    EXPECT(ONCEFLIGHT_E_WOULD_DEADLOCK, thrown([&] {
               (void)table.run("key", [&] { return std::string(table.run("key", [] { return "x"; }).body()); });
           }));
    CHECK(table.run("key", [] { return "free again"; }).body() == "free again");
}

void leader_gets_result_that_cannot_be_shared()
{
    Table table(Options().max_response_len(4).completed_ttl(1h));
    std::optional<Answer> bypassed;
    std::thread follower;
    const auto large = table.run("key", [&] {
        follower = std::thread([&] { bypassed.emplace(table.run("key", [] { return "own"; })); });
        await_waiting(table, 1);
        return "too large";
    });
    follower.join();
    CHECK(large.role() == Role::led && !large.kept() && large.body() == "too large");
    CHECK(bypassed && bypassed->role() == Role::bypassed && bypassed->body() == "own");

    Table leased(Options().lease(1ms));
    const auto overtaken = leased.run("key", [&] {
        std::thread([&] { leased.begin("key").lead().complete(0, "x"); }).join();
        return "late";
    });
    CHECK(overtaken.role() == Role::overtaken && overtaken.body() == "late");
}

void queue_delivers_events()
{
    Table table;
    Queue queue(table);
    auto leader = queue.begin("key", 1);
    CHECK(leader.leads() && queue.begin("key", 2).pending() && queue.begin("key", 3).pending());
    CHECK(!queue.next());
    queue.leave(3);
    leader.lead().cancel();
    pollfd entry{queue.fd(), POLLIN, 0};
    REQUIRE(poll(&entry, 1, HANG_SECONDS * 1000) == 1);
    {
        auto event = queue.next();
        CHECK(event && event->tag == 2 && event->outcome.leads() && event->outcome.lead().details().attempt == 2);
        CHECK(queue.begin("key", 4).pending());
        // Destroying the event abandons its lead, so the next follower becomes the leader.
    }
    auto event = queue.next(forever);
    CHECK(event && event->tag == 4 && event->outcome.leads());
    CHECK(queue.begin("key", 5).pending());
    event->outcome.lead().complete(9, "body");
    const auto shared = queue.next(forever);
    CHECK(shared && shared->tag == 5 && shared->outcome.shared() && shared->outcome.response().body() == "body");
    Request brief("other");
    brief.timeout = 1ms;
    auto held = queue.begin("other", 6);
    CHECK(held.leads() && queue.begin(brief, 7).pending());
    const auto late = queue.next(forever);
    CHECK(late && late->tag == 7 && late->outcome.failed() && late->outcome.code() == ONCEFLIGHT_E_TIMEOUT);
}

void errors_have_code_and_message()
{
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { (void)Table::open("no such store"); }));
    const std::string url = "redis://127.0.0.1:" + std::to_string(closed_port());
    const auto nowhere = thrown([&] { (void)Table::open(url, Options()); });
    CHECK(nowhere == ONCEFLIGHT_E_STORE || nowhere == ONCEFLIGHT_E_UNSUPPORTED); // This depends on the library's features.
    CHECK(Table::open("memory:", Options().max_in_flight(1)).begin("key").leads());
    Table table(Options().max_in_flight(1).on_cancel(OnCancel::fail_all).heartbeat(false).max_lead(1s).offer(1s));
    auto lead = table.begin("one");
    EXPECT(ONCEFLIGHT_E_OVERLOADED, thrown([&] { (void)table.begin("two"); }));
    table.close();
    EXPECT(ONCEFLIGHT_E_CLOSED, thrown([&] { (void)table.run("two", [] { return "x"; }); }));
}

void keys_and_fingerprints_depend_on_input()
{
    const auto key = request_key("GET", "/", {"accept: text/plain", "cookie: a"}, "body");
    CHECK(key.size() == 16 && key == request_key("GET", "/", {"accept: text/plain", "cookie: a"}, "body"));
    CHECK(key != request_key("GET", "/", {"accept: text/plain"}, "body"));
    CHECK(fingerprint({"ab", "c"}) != fingerprint({"a", "bc"}) && fingerprint({}).size() == 16);
}

void table_can_be_moved()
{
    Table table;
    auto lead = table.begin("key");
    Table moved = std::move(table);
    EXPECT(ONCEFLIGHT_E_TIMEOUT, thrown([&] { (void)moved.begin(without_waiting("key")); }));
    moved = Table();
    CHECK(moved.begin("key").leads());
    EXPECT(ONCEFLIGHT_E_NULL, thrown([&] { table.run("key", [] {}); })); // NOLINT: The test is about the moved-from object.
    EXPECT(ONCEFLIGHT_E_NULL, thrown([&] { (void)table.run("key", [] { return 7; }); }));
    EXPECT(ONCEFLIGHT_E_NULL, thrown([&] { table.forget("key"); }));
}

} // namespace

int main()
{
    RUN(dropped_lead_is_abandoned);
    RUN(lead_settles_once_and_then_is_empty);
    RUN(moved_from_lead_is_empty);
    RUN(every_settlement_reaches_a_follower);
    RUN(lead_renews_lease_and_saves_checkpoint);
    RUN(response_counts_its_references);
    RUN(leads_and_queues_may_outlive_their_table);
    RUN(table_may_be_destroyed_during_the_work);
    RUN(destroyed_table_wakes_followers);
    RUN(request_options_apply_to_the_call);
    RUN(run_does_the_work_once);
    RUN(run_replays_within_ttl);
    RUN(exception_is_shared_but_not_cached);
    RUN(returned_error_is_thrown);
    RUN(begin_receives_exception_message);
    RUN(long_wait_is_logged);
    RUN(hold_does_not_repeat_work_that_threw);
    RUN(anything_can_be_thrown);
    RUN(run_shares_any_object);
    RUN(run_accepts_any_callable_and_return_type);
    RUN(max_duration_of_any_type_means_forever);
    RUN(finer_duration_is_rounded_up);
    RUN(unrepresentable_duration_is_rejected);
    RUN(run_result_can_be_a_function_argument);
    RUN(run_result_can_be_iterated);
    RUN(object_is_cached_for_its_ttl);
    RUN(expired_object_is_destroyed_in_background);
    RUN(close_wait_waits_for_destructors);
    RUN(object_work_shares_its_exception);
    RUN(work_can_read_its_attempt_number);
    RUN(request_owns_its_data);
    RUN(values_taken_from_temporaries_do_not_dangle);
    RUN(json_like_value_is_shared_as_object);
    RUN(recursive_run_reports_deadlock);
    RUN(leader_gets_result_that_cannot_be_shared);
    RUN(queue_delivers_events);
    RUN(errors_have_code_and_message);
    RUN(keys_and_fingerprints_depend_on_input);
    RUN(table_can_be_moved);
    return check_done("raii");
}
