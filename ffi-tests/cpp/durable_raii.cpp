// Usage: durable_raii URL. Tests the C++ layer in memory and on every store. The C tests cover the
// library's own behaviour.
#include <csignal>
#include <functional>
#include <future>
#include <optional>
#include <string>
#include <thread>

#ifndef _WIN32
#include <sys/resource.h>
#endif
#include <unistd.h>

#include "../c/check.h"
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

std::string url;

// Returns a key that is unique across runs.
std::string new_key()
{
    static int number = 0;
    const auto now = std::chrono::system_clock::now().time_since_epoch().count();
    return "durable-cpp-" + std::to_string(getpid()) + "-" + std::to_string(now) + "-" + std::to_string(++number);
}

Table opened()
{
    return Table::open(url, Options().completed_ttl(1h).lease(1h).heartbeat(false));
}

bool in_memory()
{
    return url == "memory:";
}

std::int32_t thrown(const std::function<void()> &call)
{
    try {
        call();
    } catch (const Error &error) {
        return error.code();
    }
    return 0;
}

void run_does_the_work_once()
{
    const auto table = opened();
    const auto key = new_key();
    std::optional<Answer> shared;
    std::thread follower;
    const auto led = table.run(key, [&] {
        follower = std::thread([&] { shared.emplace(table.run(key, [] { return "never made"; })); });
        while (table.stats().waiting != 1)
            std::this_thread::yield();
        return Body{201, "made"};
    });
    follower.join();
    CHECK(led.role() == Role::led && led.status() == 201 && led.body() == "made");
    CHECK(shared && shared->role() == Role::shared && shared->status() == 201 && shared->body() == "made");
    const auto replayed = table.run(key, [] { return "never made"; });
    CHECK(replayed.role() == Role::replayed && replayed.status() == 201 && replayed.body() == "made");
    if (!in_memory()) {
        const auto elsewhere = opened().run(key, [] { return "never made"; });
        CHECK(elsewhere.role() == Role::replayed && elsewhere.body() == "made");
    }
}

void scopes_separate_equal_keys()
{
    const auto key = new_key();
    const auto options = Options().completed_ttl(1h);
    const std::string scopes[] = {"north", "south", std::string("north\0east", 10)};
    for (const auto role : {Role::led, in_memory() ? Role::led : Role::replayed}) {
        for (const auto &scope : scopes) {
            const auto answer = Table::open(url, options, scope).run(key, [&] { return scope; });
            CHECK(answer.role() == role && answer.body() == scope);
        }
    }
    // The caller's options still have the default scope, which is the empty one.
    CHECK(Table::open(url, options).run(key, [] { return "default"; }).body() == "default");
    if (!in_memory())
        CHECK(Table::open(url, options, {}).run(key, [] { return "never made"; }).body() == "default");
}

void forget_many_takes_any_range_of_strings()
{
    const auto table = Table::open(url, Options().completed_ttl(1h).local_bytes(in_memory() ? 0 : 1 << 20), new_key());
    const auto role = [&](const char *key) { return table.run(key, [] { return "price"; }).role(); };
    CHECK(role("tea") == Role::led && role("coffee") == Role::led && role("sugar") == Role::led);
    CHECK(role("tea") == Role::replayed && role("coffee") == Role::replayed);
    table.forget_many({"tea", "coffee"});
    CHECK(role("tea") == Role::led && role("coffee") == Role::led && role("sugar") == Role::replayed);
    table.forget_many(std::vector<std::string>{"sugar"});
    CHECK(role("sugar") == Role::led);
}

void scoped_table_has_its_options()
{
    const auto table = Table::open(url, Options().max_key_len(4), "north");
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, thrown([&] { table.run("order 7", [] {}); }));
}

void store_rejects_object_before_work_runs()
{
    if (in_memory())
        return;
    Table table;
    table = opened();
    int ran = 0;
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)table.run(new_key(), [&] { return ++ran; }); }));
    CHECK(ran == 0);
    CHECK(table.run(new_key(), [&] { ++ran; }).role() == Role::led && ran == 1);
}

void oversized_result_is_not_recomputed()
{
    if (in_memory())
        return; // With a store, each caller does its own work.
    const auto table = Table::open(url, Options().max_response_len(4).completed_ttl(1h));
    const auto key = new_key();
    const auto large = table.run(key, [] { return "too large"; });
    CHECK(large.role() == Role::led && !large.kept() && large.body() == "too large");
    EXPECT(ONCEFLIGHT_E_NOT_KEPT, thrown([&] { (void)table.run(key, [] { return "again"; }); }));
}

void python_not_kept_record_is_not_recomputed()
{
    const auto table = opened();
    const auto key = new_key();
    table.begin(key).lead().complete(
        ONCEFLIGHT_STATUS_FAILED, R"({"note": "00", "kind": "onceflight.errors.NotKept", "text": "it can't be written as JSON"})");
    EXPECT(ONCEFLIGHT_E_NOT_KEPT, thrown([&] { (void)table.run(key, [] { return "again"; }); }));
}

void successor_reads_last_failure()
{
    const auto table = opened();
    const auto key = new_key();
    CHECK(table.begin(key).lead().last_failure().body().empty());
    try {
        (void)table.run(key, []() -> std::string { throw std::runtime_error("no answer"); });
    } catch (const std::runtime_error &) {
    }
    auto next = table.begin(key);
    CHECK(next.lead().last_failure().body() == "no answer");
    next.lead().set_failure("refused");
    next.lead().abandon();
    CHECK(table.begin(key).lead().last_failure().body() == "refused");
}

void successor_has_the_checkpoint()
{
    const auto table = opened();
    const auto key = new_key();
    std::uint64_t fence = 0;
    {
        auto first = table.begin(key);
        first.lead().checkpoint("half done");
        const auto details = first.lead().details();
        CHECK(details.attempt == 1 && details.checkpoint.body() == "half done");
        fence = details.fence;
        // The lead's destructor abandons it.
    }
    auto second = table.begin(key);
    const auto details = second.lead().details();
    CHECK(details.attempt == 2 && details.fence > fence && details.checkpoint.body() == "half done");
    second.lead().complete(0, "done");
    EXPECT(ONCEFLIGHT_E_STALE, thrown([&] { second.lead().complete(0, "again"); }));
}

/// Returns a request that caches each `std::range_error`.
Request caching_range_errors()
{
    Request request(new_key());
    request.error_ttl = [](const std::exception &error) { return dynamic_cast<const std::range_error *>(&error) ? 1h : 0h; };
    return request;
}

/// Runs work that throws `Thrown`, and describes what the caller receives.
template <typename Thrown>
std::string fail_with(const Table &table, const Request &request, const char *text)
{
    try {
        return table.run(request, [&]() -> std::string { throw Thrown(text); }).body();
    } catch (const WorkFailed &error) {
        return std::string("cached ") + error.what();
    } catch (const Thrown &error) {
        return std::string("own ") + error.what();
    }
}

void error_ttl_caches_only_the_named_exceptions()
{
    const auto table = opened();
    const auto request = caching_range_errors();
    CHECK(fail_with<std::logic_error>(table, request, "first") == "own first");
    CHECK(fail_with<std::range_error>(table, request, "second") == "own second");
    CHECK(fail_with<std::range_error>(table, request, "third") == "cached second");
    CHECK(!in_memory() || !table.get(request.key));
    table.forget(request.key);
    CHECK(table.run(request, [] { return "up"; }).role() == Role::led);
}

void error_ttl_serves_the_stale_result()
{
    const auto table = Table::open(url, Options().completed_ttl(1h).renew_before(1h).stale_for(1h));
    const auto request = caching_range_errors();
    (void)table.run(request, [] { return "old"; });
    CHECK(fail_with<std::range_error>(table, request, "down") == "old");
    CHECK(table.run(request, [] { return "new"; }).body() == "old");
}

void error_ttl_keeps_a_checkpoint()
{
    const auto table = opened();
    const auto request = caching_range_errors();
    const auto work = [](Lead &lead) {
        lead.checkpoint("packed");
        throw Error(ONCEFLIGHT_E_STORE, "down");
    };
    auto caching_all = request;
    caching_all.error_ttl = [](const std::exception &) { return 1h; };
    EXPECT(ONCEFLIGHT_E_STORE, thrown([&] { table.run(caching_all, work); }));
    CHECK(table.begin(request).lead().details().checkpoint.body() == "packed");
}

void at_most_once_rejects_error_ttl()
{
    const Table table(Options().completed_ttl(1h).at_most_once());
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)table.run(caching_range_errors(), [] { return "bytes"; }); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)table.run(caching_range_errors(), [] { return 7; }); }));
}

void leader_receives_its_own_exception()
{
    const auto table = opened();
    const auto key = new_key();
    std::string caught;
    try {
        (void)table.run(key, []() -> std::string { throw std::runtime_error("the work failed"); });
    } catch (const std::runtime_error &error) {
        caught = error.what();
    }
    CHECK(caught == "the work failed" && table.begin(key).lead().details().attempt == 2);
}

void queue_delivers_events()
{
    const auto table = opened();
    const Queue queue(table);
    const auto key = new_key();
    auto lead = std::move(table.begin(key).lead());
    CHECK(queue.begin(key, 7).pending());
    lead.complete(3, "body");
    const auto event = queue.next(forever);
    CHECK(event && event->tag == 7 && event->outcome.response().status() == 3 && event->outcome.response().body() == "body");
}

#ifndef _WIN32
// Makes SQLite's writes fail for its lifetime, with a file size limit of one byte.
class Outage {
public:
    Outage()
    {
        REQUIRE(getrlimit(RLIMIT_FSIZE, &previous_limit_) == 0);
        const rlimit limit{1, previous_limit_.rlim_max};
        REQUIRE(setrlimit(RLIMIT_FSIZE, &limit) == 0);
    }
    ~Outage() { REQUIRE(setrlimit(RLIMIT_FSIZE, &previous_limit_) == 0); }

private:
    rlimit previous_limit_{};
};

void leader_gets_result_when_store_write_fails()
{
    const auto table = Table::open(url, Options().store_timeout(1s));
    std::optional<Outage> outage;
    const auto answer = table.run(new_key(), [&] {
        outage.emplace();
        return Body{5, "made"};
    });
    CHECK(answer.role() == Role::unrecorded && answer.status() == 5 && answer.body() == "made");
    EXPECT(ONCEFLIGHT_E_STORE, thrown([&] { (void)table.begin(new_key()); }));
    outage.reset();
    CHECK(table.run(new_key(), [] { return "x"; }).role() == Role::led);
}

void failed_cancel_is_finished_and_can_be_repeated()
{
    const auto table = Table::open(url, Options().store_timeout(1s).lease(1h));
    const auto key = new_key();
    auto outcome = table.begin(key);
    const auto cancel = [&] { outcome.lead().cancel(); };
    std::optional<Outage> outage(std::in_place);
    auto code = thrown(cancel);
    outage.reset();
    EXPECT(ONCEFLIGHT_E_STORE, code);

    CHECK(opened().run(key, [] { return "x"; }).role() == Role::led);
    while (code == ONCEFLIGHT_E_STORE)
        code = thrown(cancel);
    EXPECT(ONCEFLIGHT_OK, code);
}
#endif

void sql_returns_statement_text()
{
    CHECK(sql(url, "complete").find("UPDATE") != std::string::npos);
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { (void)sql(url, "no such statement"); }));
    EXPECT(ONCEFLIGHT_E_UNSUPPORTED, thrown([] { (void)sql("memory:", "complete"); }));
}

// Calls `test` while the work of `run` hangs on another thread.
void while_hung(const Table &table, const Request &request, const std::function<void()> &test)
{
    std::promise<void> started, released;
    std::thread leader([&] {
        (void)table.run(request, [&] {
            started.set_value();
            released.get_future().wait();
            return "late";
        });
    });
    started.get_future().wait();
    test();
    released.set_value();
    leader.join();
}

bool logs_long_wait(Duration timeout)
{
    while (const auto line = next_log_line(timeout)) {
        if (line->find(" s for a key") != std::string::npos)
            return true;
    }
    return false;
}

void hung_run_is_logged_once_and_replaced_only_after_a_lease()
{
    const auto table = Table::open(url, Options().lease(1h).heartbeat(false).log_wait_after(100ms));
    const auto runs = [&](Request request) {
        request.timeout = 1ms;
        bool has_run = false;
        (void)thrown([&] { table.run(request, [&] { has_run = true; }); });
        return has_run;
    };
    while (logs_long_wait(0ms))
        continue;
    const Request unlimited(new_key());
    while_hung(table, unlimited, [&] {
        while (!logs_long_wait(0ms))
            REQUIRE(!runs(unlimited));
        CHECK(!runs(unlimited) && !logs_long_wait(100ms));
    });

    const auto key = new_key();
    Request leased(key);
    leased.lease = 50ms;
    while_hung(table, leased, [&] {
        while (!runs(key))
            continue;
    });
}

void only_sqlite_has_a_size_limit()
{
    const auto open = [](const std::string &store) { return Table::open(store, Options().max_completed_bytes(1 << 20)); };
    if (url.rfind("sqlite:", 0) != 0) {
        EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)open(url); }));
        return;
    }
    const auto tiles = open(url + ".tiles");
    for (int number = 0; number < 20; ++number)
        CHECK(tiles.run(new_key(), [] { return std::string(100000, 'x'); }).body().size() == 100000);
    CHECK(tiles.stats().evictions >= 10);
}

} // namespace

int main(int argc, char **argv)
{
    REQUIRE(argc == 2);
    url = argv[1];
    RUN(run_does_the_work_once);
    RUN(scopes_separate_equal_keys);
    RUN(forget_many_takes_any_range_of_strings);
    RUN(scoped_table_has_its_options);
    RUN(store_rejects_object_before_work_runs);
    RUN(oversized_result_is_not_recomputed);
    RUN(python_not_kept_record_is_not_recomputed);
    RUN(successor_reads_last_failure);
    RUN(successor_has_the_checkpoint);
    RUN(leader_receives_its_own_exception);
    RUN(error_ttl_caches_only_the_named_exceptions);
    RUN(error_ttl_serves_the_stale_result);
    RUN(error_ttl_keeps_a_checkpoint);
    RUN(at_most_once_rejects_error_ttl);
    RUN(queue_delivers_events);
    RUN(hung_run_is_logged_once_and_replaced_only_after_a_lease);
    if (!in_memory())
        RUN(only_sqlite_has_a_size_limit);
    const auto sqlite = url.rfind("sqlite:", 0) == 0;
#ifdef _WIN32
    SKIP(leader_gets_result_when_store_write_fails);
    SKIP(failed_cancel_is_finished_and_can_be_repeated);
#else
    if (sqlite) {
        std::signal(SIGXFSZ, SIG_IGN); // A write during an Outage would otherwise end the process.
        RUN(leader_gets_result_when_store_write_fails);
        RUN(failed_cancel_is_finished_and_can_be_repeated);
    }
#endif
    if (sqlite || url.rfind("postgres:", 0) == 0)
        RUN(sql_returns_statement_text);
    return check_done("durable_raii");
}
