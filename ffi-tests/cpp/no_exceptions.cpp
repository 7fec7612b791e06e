// The C++ layer with -fno-exceptions, where each fallible call returns its error.
#include <thread>

#include "../c/check.h"
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

static_assert(std::is_same_v<Fallible<int>, Expected<int>>, "compile this with -fno-exceptions");

template <typename T>
std::int32_t code(const Expected<T> &result)
{
    return result ? ONCEFLIGHT_OK : result.error().code();
}

void run_returns_any_result_type()
{
    const Table table(Options().completed_ttl(1h));
    CHECK(table.run("text", [] { return "page"; })->body() == "page");
    CHECK(table.run("text", [] { return "never made"; })->role() == Role::replayed);
    CHECK(table.run("body", []() -> Expected<Body> { return Body{201, "paid"}; })->status() == 201);
    CHECK(table.run("nothing", []() -> Expected<void> { return {}; })->role() == Role::led);
    CHECK(*table.run("number", [] { return 7; }).value() == 7);
    CHECK(*table.run("number", []() -> Expected<int> { return 8; }).value() == 7);
    EXPECT(ONCEFLIGHT_E_INVALID, code(table.run("number", [] { return 1.5; })));
    EXPECT(ONCEFLIGHT_E_INVALID, code(table.run("number", [] { return "text"; })));
}

void work_error_is_shared_but_not_cached()
{
    const Table table(Options().completed_ttl(1h));
    std::optional<Error> theirs;
    std::thread follower;
    const auto own = table.run("level 99", [&]() -> Expected<std::string> {
        follower = std::thread([&] { theirs = table.run("level 99", [] { return "again"; }).error(); });
        while (table.stats()->waiting == 0)
            std::this_thread::yield();
        return Error(404, "no such level");
    });
    follower.join();
    CHECK(code(own) == 404 && theirs->code() == 404 && std::string_view(theirs->what()) == "no such level");
    const auto next = table.run("level 99", [](Lead &lead) { return lead.last_failure().value().body(); });
    CHECK(next->role() == Role::led && next->body() == "no such level");
}

void cache_calls_return_their_errors()
{
    const Table table(Options().completed_ttl(1h));
    CHECK(table.insert("text", "page") && table.insert("number", 7));
    CHECK(table.get("text").value()->body() == "page" && *table.get<int>("number").value() == 7);
    EXPECT(ONCEFLIGHT_E_INVALID, code(table.get<int>("text")));
    CHECK(table.clear() && !table.get("text").value() && !table.get<int>("number").value());
    CHECK(*table.run("number", [] { return Cached(8).weight(100); }).value() == 8);
    EXPECT(ONCEFLIGHT_E_INVALID, code(Table().insert("number", 7)));
}

void strings_are_converted_and_forgotten()
{
    const Table table(Options().completed_ttl(1h));
    const auto token = table.run("token", [] { return Cached(std::string("text")); });
    CHECK(table.get("token").value()->body() == "text");
    CHECK(table.forget_if("token", "other") && table.get("token").value());
    EXPECT(ONCEFLIGHT_E_INVALID, code(table.forget_if("token", 7)));
    CHECK(table.forget_if("token", *token) && !table.get("token").value());
}

void error_ttl_caches_the_named_errors()
{
    const Table table;
    Request request("number");
    request.error_ttl = [](const std::exception &error) { return std::string_view(error.what()) == "unavailable" ? 1h : 0h; };
    EXPECT(404, code(table.run(request, []() -> Expected<int> { return Error(404, "missing"); })));
    EXPECT(503, code(table.run(request, []() -> Expected<int> { return Error(503, "unavailable"); })));
    EXPECT(ONCEFLIGHT_E_UNKNOWN, code(table.run(request, [] { return 7; })));
}

void failed_early_refresh_returns_the_valid_result()
{
    const Table table(Options().completed_ttl(1h).renew_before(1h));
    CHECK(table.insert("text", "page") && table.insert("number", 7));
    const auto text = table.run("text", []() -> Expected<std::string> { return Error(503, "unavailable"); });
    const auto number = table.run("number", []() -> Expected<int> { return Error(503, "unavailable"); });
    CHECK(text->body() == "page" && text->role() == Role::replayed && **number == 7);
}

void invalid_option_fails_table_creation()
{
    const auto wrong = Options().lease(0ms).max_waiters(1);
    const auto table = Table::create(wrong);
    CHECK(!table && std::string_view(table.error().what()).find("0 ms") != std::string_view::npos);
    EXPECT(ONCEFLIGHT_E_INVALID, code(Table::open("memory:", Options().offer(-1s))));
    EXPECT(ONCEFLIGHT_E_INVALID, code(Table::open("nowhere:")));
    EXPECT(ONCEFLIGHT_E_INVALID, code(Table::open("memory:", wrong, "north")));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, code(Table::open("memory:", Options(), std::string(1025, 's'))));
    EXPECT(ONCEFLIGHT_E_INVALID, code(Sessions::create(SessionLimits().timeout(-1s))));
    CHECK(Duration(std::chrono::hours::max() - 1h) == forever);
}

void leads_and_queues_return_their_errors()
{
    const auto table = Table::create(Options().max_response_len(4));
    const auto queue = Queue::create(*table);
    auto first = table->begin("key");
    Request without_waiting("key");
    without_waiting.timeout = 0ms;
    EXPECT(ONCEFLIGHT_E_TIMEOUT, code(table->begin(without_waiting)));
    CHECK(queue->begin("key", 7)->pending() && !queue->next().value());
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, code(first->lead().complete(0, "too long")));
    CHECK(first->lead().details()->attempt == 1 && first->lead().complete_counted(0, "ok").value() == 1);
    const auto event = queue->next(forever).value();
    CHECK(event->outcome.response().body() == "ok" && *event->outcome.result<std::string>().value() == "ok");
    EXPECT(ONCEFLIGHT_E_INVALID, code(event->outcome.result<int>()));
    CHECK(!first->lead().cancel());
    CHECK(!table->run("large", [] { return "too long"; })->kept());
    EXPECT(ONCEFLIGHT_OK, code(table->close()));
    EXPECT(ONCEFLIGHT_E_CLOSED, code(table->run("key", [] {})));
}

void sessions_return_their_errors()
{
    Sessions sessions;
    SessionRequest request{"ada", sessions.register_client("ada", "nonce", 1s).value(), 1};
    CHECK(sessions.apply(request, 1s, [] { return "paid"; })->role() == Role::led);
    CHECK(sessions.apply(request, 2s, [] { return "twice"; })->body() == "paid");
    CHECK(Sessions::restore(sessions.snapshot()->body())->peek(request).value()->body() == "paid");
    int rows = 0;
    CHECK(sessions.save([&](auto, auto) { ++rows; }) && rows == 2);
    EXPECT(ONCEFLIGHT_E_INVALID, code(sessions.expire(-1s)));
    EXPECT(ONCEFLIGHT_E_FORMAT, code(Sessions::restore("no snapshot")));
    request.digest = "short";
    EXPECT(ONCEFLIGHT_E_INVALID, code(sessions.apply(request, 3s, [] { return "never made"; })));
    CHECK(fingerprint({"field"})->size() == 16);
#ifndef CORE_BUILD
    CHECK(!sql("sqlite:", "no such statement"));
#endif
}

} // namespace

int main()
{
    RUN(run_returns_any_result_type);
    RUN(work_error_is_shared_but_not_cached);
    RUN(cache_calls_return_their_errors);
    RUN(strings_are_converted_and_forgotten);
    RUN(failed_early_refresh_returns_the_valid_result);
    RUN(error_ttl_caches_the_named_errors);
    RUN(invalid_option_fails_table_creation);
    RUN(leads_and_queues_return_their_errors);
    RUN(sessions_return_their_errors);
    return check_done("no_exceptions");
}
