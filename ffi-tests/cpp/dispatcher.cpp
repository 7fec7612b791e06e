// Usage: dispatcher URL. Tests Dispatcher, Promise and Wait, in memory and on every store. The
// scenarios in tests/contract check that the table's rules are those of Table::run.
#include "async_support.hpp"

#include <array>

#ifndef WITHOUT_FORK
#include <signal.h>

#include "../c/child.h"
#endif

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

// These types limit the number of template instances, which are slow to compile.
using Work = std::function<void(Promise<std::string>)>;
using OnResult = std::function<void(Answer)>;
using OnError = std::function<void(std::exception_ptr)>;

Wait run(const Dispatcher &dispatcher, const Table &table, const Request &request, Work work, OnResult on_result, OnError on_error)
{
    return dispatcher.run<std::string>(table, request, std::move(work), std::move(on_result), std::move(on_error));
}

/// A key whose leader has started its work, and has one follower.
struct Flight {
    explicit Flight(const Options &options = {}) : table(open_table(options)) { await_waiting(table.get(), 1); }

    Call<> call() const { return {*dispatcher, table, key}; }

    Table table;
    const std::string key = new_key();
    std::optional<Dispatcher> dispatcher{std::in_place};
    Call<> leader = call();
    std::optional<Promise<std::string>> promise = leader.promise();
    Call<> follower = call();
};

void first_result_reaches_callbacks_and_threads()
{
    Flight flight;
    auto thread = std::async(std::launch::async, [&] { return describe(flight.table.run(flight.key, [] { return "other"; })); });
    await_waiting(flight.table.get(), 2);
    const Promise<std::string> copy = *flight.promise;
    flight.promise.reset();
    copy.set_value("first");
    copy.set_value("second");
    copy.set_exception(std::make_exception_ptr(Outage()));
    CHECK(flight.leader.reply() == "led first");
    CHECK(flight.follower.reply() == "shared first");
    CHECK(thread.get() == "shared first");
    CHECK(flight.call().reply() == "replayed first");
}

void error_ttl_caches_an_exception_and_serves_the_stale_result()
{
    const Table table = open_table(Options().renew_before(1h).stale_for(1h));
    const Dispatcher dispatcher;
    for (const bool has_stale : {false, true}) {
        Request request(new_key());
        request.error_ttl = [](const std::exception &) { return 1h; };
        if (has_stale)
            (void)table.run(request, [] { return "old"; });
        Call<> leader(dispatcher, table, request);
        leader.promise().set_exception(std::make_exception_ptr(Error(ONCEFLIGHT_E_TIMEOUT, "down")));
        CHECK(leader.reply() == (has_stale ? "replayed old" : "ONCEFLIGHT_E_TIMEOUT"));
        CHECK(Call<>(dispatcher, table, request).reply() == (has_stale ? "replayed old" : "WorkFailed"));
    }
}

void exception_from_the_work_is_shared()
{
    const Table table = open_table();
    const std::string key = new_key();
    std::optional<Call<>> follower;
    std::promise<std::string> reply;
    const Dispatcher dispatcher;
    const auto work = [&](Promise<std::string>) {
        follower.emplace(dispatcher, table, key);
        await_waiting(table.get(), 1);
        throw Outage();
    };
    run(dispatcher, table, key, work, nullptr, [&](std::exception_ptr error) { reply.set_value(describe(error)); });
    CHECK(reply.get_future().get() == "Outage");
    CHECK(follower->reply() == shared_outage());
}

void failure_is_shared_if_its_message_exceeds_the_limit()
{
    Flight flight(Options().max_response_len(4));
    flight.promise->set_exception(std::make_exception_ptr(Outage()));
    CHECK(flight.leader.reply() == "Outage");
    CHECK(flight.follower.reply() == shared_outage());
}

void null_exception_is_reported()
{
    Flight flight;
    CHECK(flight.follower.cancel());
    flight.promise->set_exception(nullptr);
    CHECK(flight.leader.reply() == "ONCEFLIGHT_E_INVALID");
}

void destroyed_promise_abandons_the_lead()
{
    Flight flight;
    flight.promise.reset();
    CHECK(flight.leader.reply() == "ONCEFLIGHT_E_CANCELLED");
    flight.follower.promise().set_value("second");
    CHECK(flight.follower.reply() == "led second");
}

void cancel_ends_only_a_wait()
{
    Flight flight;
    CHECK(!Wait().cancel());
    CHECK(flight.follower.cancel() && flight.follower.has_reply());
    CHECK(flight.follower.reply() == "ONCEFLIGHT_E_CANCELLED");
    CHECK(!flight.follower.cancel() && !flight.leader.cancel());
    flight.promise->set_value("done");
    CHECK(!flight.leader.cancel());
    CHECK(flight.leader.reply() == "led done");
}

void leader_keeps_an_oversized_result()
{
    Flight flight(Options().max_response_len(4));
    flight.promise->set_value("too long");
    CHECK(flight.leader.reply() == "led unkept");
    if (in_memory())
        flight.follower.promise().set_value("own");
    CHECK(flight.follower.reply() == (in_memory() ? "bypassed own" : "ONCEFLIGHT_E_NOT_KEPT"));
}

void leader_keeps_a_result_that_memcached_rejects()
{
    constexpr std::size_t above_item_limit = 4 << 20;
    Flight flight(Options().max_response_len(above_item_limit));
    flight.promise->set_value(std::string(above_item_limit, 'x'));
    CHECK(flight.leader.reply() == "led unkept");
    CHECK(flight.follower.reply() == "ONCEFLIGHT_E_NOT_KEPT");
}

void overtaken_leader_keeps_its_result()
{
    const Table table = open_table(Options().heartbeat(false));
    const Dispatcher dispatcher;
    Request request(new_key());
    request.lease = 50ms;
    Call<> slow(dispatcher, table, request);
    const auto promise = slow.promise();
    CHECK(describe(table.run(request.key, [] { return "new"; })) == "led new");
    promise.set_value("old");
    CHECK(slow.reply() == "overtaken old");
}

void leader_outlives_its_dispatcher_and_table()
{
    Flight flight;
    flight.dispatcher.reset();
    CHECK(flight.follower.has_reply() && !flight.follower.cancel());
    CHECK(flight.follower.reply() == "ONCEFLIGHT_E_CLOSED");
    flight.table = open_table();
    flight.promise->set_value("done");
    CHECK(flight.leader.reply() == (in_memory() ? "led done" : "unrecorded done"));
}

void result_is_stored_without_a_dispatcher()
{
    Flight flight;
    flight.dispatcher.reset();
    flight.promise->set_value("done");
    CHECK(flight.table.run(flight.key, [] { return "again"; }).body() == "done");
}

void handler_may_destroy_the_dispatcher()
{
    Flight flight;
    const Table other;
    Outcome outcome = other.begin("key");
    const auto destroyed = std::make_shared<std::promise<void>>();
    const auto destroy = [&flight, destroyed](Answer) {
        flight.dispatcher.reset();
        destroyed->set_value();
    };
    run(*flight.dispatcher, other, "key", nullptr, destroy, nullptr);
    outcome.lead().complete(0, "done");
    destroyed->get_future().wait();
    CHECK(flight.follower.reply() == "ONCEFLIGHT_E_CLOSED");

    // This handler runs inside `run`.
    auto dispatcher = std::make_unique<Dispatcher>();
    const auto work = [](Promise<std::string> promise) { promise.set_value("done"); };
    run(*dispatcher, other, "key", work, [&](Answer) { dispatcher.reset(); }, nullptr);
    CHECK(!dispatcher);
}

void retry_during_destruction_is_rejected()
{
    Flight flight;
    const Dispatcher &dispatcher = *flight.dispatcher;
    std::optional<Call<>> retry;
    const auto on_error = [&](std::exception_ptr) { retry.emplace(dispatcher, flight.table, new_key()); };
    run(dispatcher, flight.table, flight.key, nullptr, nullptr, on_error);
    flight.dispatcher.reset();
    CHECK(retry->has_reply() && retry->reply() == "ONCEFLIGHT_E_CLOSED");
}

void objects_are_shared_only_in_memory()
{
    const Table table = open_table();
    const Dispatcher dispatcher;
    Call<Cached<int>> leader(dispatcher, table, "key");
    if (!in_memory()) {
        CHECK(leader.reply() == "ONCEFLIGHT_E_INVALID");
        return;
    }
    Call<Expected<int>> follower(dispatcher, table, "key");
    Call<> wrong_type(dispatcher, table, "key");
    leader.promise().set_value(Cached(7).ttl(0s));
    CHECK(leader.reply() == "led 7" && follower.reply() == "shared 7");
    CHECK(wrong_type.reply() == "ONCEFLIGHT_E_INVALID");

    Call<Expected<int>> failing(dispatcher, table, "key");
    failing.promise().set_value(Error(ONCEFLIGHT_E_FORMAT, "from the work"));
    CHECK(failing.reply() == "ONCEFLIGHT_E_FORMAT");
}

void handler_may_own_the_promise()
{
    const Table table;
    const Dispatcher dispatcher;
    auto owner = std::make_shared<std::optional<Promise<void>>>();
    const std::weak_ptr observer = owner;
    std::uint64_t followers = 0;
    dispatcher.run<void>(
        table, "key", [owner](Promise<void> promise) { *owner = promise; },
        [owner, &followers](Answer answer) { followers = answer.followers(); }, [owner](std::exception_ptr) {});
    const Call<> follower(dispatcher, table, "key");
    const Promise<void> &promise = **owner;
    owner.reset();
    promise.set_value();
    CHECK(observer.expired() && followers == 1);
}

void table_run_still_caches_a_future()
{
    const Table table(Options().completed_ttl(1h));
    const auto work = [] { return std::async(std::launch::deferred, [] { return std::string("later"); }).share(); };
    CHECK(table.run("key", work)->get() == "later");
    CHECK(table.run("key", work).role() == Role::replayed);
}

/// Lets completion, cancellation, timeouts and destruction race. `round` varies their order.
void race(int round)
{
    struct Follower {
        Wait wait;
        std::atomic<int> calls{0};
        std::string reply;
        bool cancelled = false;
    };
    std::array<Follower, 12> followers;
    Flight flight;
    CHECK(flight.follower.cancel());
    for (std::size_t index = 0; index < followers.size(); ++index) {
        Request request(flight.key);
        if (index % 3 == 0)
            request.timeout = 1ms;
        const auto handler = [&follower = followers[index]](const auto &result) {
            follower.reply = describe(result);
            ++follower.calls;
        };
        const auto work = [](Promise<std::string> promise) { promise.set_value("done"); };
        followers[index].wait = run(*flight.dispatcher, flight.table, request, work, handler, handler);
    }

    const bool abandons = round % 3 == 0;
    const auto settle = [abandons](std::optional<Promise<std::string>> &promise) {
        if (!abandons)
            promise->set_value("done");
        promise.reset();
    };
    auto copy = flight.promise;
    const std::function<void()> actions[] = {
        [&] { settle(flight.promise); },
        [&] { settle(copy); },
        [&] {
            for (std::size_t index = 0; index < followers.size(); index += 2)
                followers[index].cancelled = followers[index].wait.cancel();
        },
        [&] { flight.dispatcher.reset(); },
    };
    std::this_thread::sleep_for(round % 5 * 250us);
    std::vector<std::thread> threads;
    for (std::size_t index = 0; index < std::size(actions); ++index)
        threads.emplace_back(actions[(index + round) % std::size(actions)]);
    for (auto &thread : threads)
        thread.join();

    const auto is_done = [](const std::string &reply) { return reply.find(" done") != std::string::npos; };
    CHECK(abandons ? flight.leader.reply() == "ONCEFLIGHT_E_CANCELLED" : is_done(flight.leader.reply()));
    for (const auto &[wait, calls, reply, cancelled] : followers) {
        CHECK(calls == 1 && !wait.cancel());
        if (cancelled)
            CHECK(reply == "ONCEFLIGHT_E_CANCELLED");
        else
            CHECK(is_done(reply) || reply == "ONCEFLIGHT_E_TIMEOUT" || reply == "ONCEFLIGHT_E_CLOSED");
    }
    // This call would hang if a lead had been left unsettled.
    CHECK(flight.table.run(flight.key, [] { return "done"; }).body() == "done");
}

void every_caller_gets_one_call_in_a_race()
{
    const int rounds = in_memory() ? 240 : 12;
    for (int round = 0; round < rounds; ++round)
        race(round);
}

#ifndef WITHOUT_FORK
void forked_child_leaves_the_parents_callers_alone()
{
    Flight flight;
    const auto child = [](void *argument) {
        auto &parent = *static_cast<Flight *>(argument);
        CHECK(Call<>(*parent.dispatcher, Table(), "key").reply() == "ONCEFLIGHT_E_FORKED");
        CHECK(!parent.follower.cancel());
        parent.dispatcher.reset();
        parent.promise.reset();
        CHECK(!parent.follower.has_reply() && !parent.leader.has_reply());
        first_result_reaches_callbacks_and_threads();
    };
    CHECK(failures_in_child(child, &flight) == 0);
    flight.promise->set_value("done");
    CHECK(flight.follower.reply() == "shared done");
}

// A process that the work starts would inherit a blocked signal.
void handlers_have_the_programs_signal_mask()
{
    std::promise<bool> is_blocked;
    Flight flight;
    const auto on_result = [&](Answer) {
        sigset_t mask;
        pthread_sigmask(SIG_BLOCK, nullptr, &mask);
        is_blocked.set_value(sigismember(&mask, SIGTERM));
    };
    run(*flight.dispatcher, flight.table, flight.key, nullptr, on_result, nullptr);
    flight.promise->set_value("done");
    CHECK(!is_blocked.get_future().get());
}

void exception_from_a_handler_terminates()
{
    constexpr int terminated = 42;
    const auto child = [](void *) {
        std::set_terminate([] { _exit(terminated); });
        const auto work = [](Promise<std::string> promise) { promise.set_value("done"); };
        run(Dispatcher(), Table(), "key", work, [](Answer) { throw Outage(); }, [](std::exception_ptr) {});
    };
    CHECK(failures_in_child(child, nullptr) == terminated);
}
#endif

/// Leaves a follower on a static dispatcher. The program fails unless the exit ends that wait.
void static_dispatcher_ends_its_waits_at_exit()
{
    static std::string reply;
    std::atexit([] { REQUIRE(reply == "ONCEFLIGHT_E_CLOSED"); });
    static const Table table;
    static const Outcome leader = table.begin("key");
    static const Dispatcher dispatcher;
    run(dispatcher, table, "key", nullptr, nullptr, [](std::exception_ptr error) { reply = describe(error); });
}

} // namespace

int main(int argc, char **argv)
{
    REQUIRE(has_url(argc, argv));
    if (in_memory()) {
#ifndef WITHOUT_FORK
        RUN(exception_from_a_handler_terminates);
        RUN(forked_child_leaves_the_parents_callers_alone);
        RUN(handlers_have_the_programs_signal_mask);
#else
        SKIP(exception_from_a_handler_terminates);
        SKIP(forked_child_leaves_the_parents_callers_alone);
        SKIP(handlers_have_the_programs_signal_mask);
#endif
        RUN(handler_may_own_the_promise);
        RUN(table_run_still_caches_a_future);
        RUN(static_dispatcher_ends_its_waits_at_exit);
    }
    RUN(first_result_reaches_callbacks_and_threads);
    RUN(exception_from_the_work_is_shared);
    RUN(error_ttl_caches_an_exception_and_serves_the_stale_result);
    RUN(failure_is_shared_if_its_message_exceeds_the_limit);
    RUN(null_exception_is_reported);
    RUN(destroyed_promise_abandons_the_lead);
    RUN(cancel_ends_only_a_wait);
    RUN(leader_keeps_an_oversized_result);
    if (has_scheme("memcache"))
        RUN(leader_keeps_a_result_that_memcached_rejects);
    RUN(overtaken_leader_keeps_its_result);
    RUN(leader_outlives_its_dispatcher_and_table);
    RUN(result_is_stored_without_a_dispatcher);
    RUN(handler_may_destroy_the_dispatcher);
    RUN(retry_during_destruction_is_rejected);
    RUN(objects_are_shared_only_in_memory);
    RUN(every_caller_gets_one_call_in_a_race);
    return check_done("dispatcher");
}
