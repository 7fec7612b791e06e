// Ownership, exceptions and Sessions::apply in C++. The C tests cover the session table's own
// behaviour.
#include <functional>
#include <map>
#include <type_traits>

#include "../c/check.h"
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

static_assert(!std::is_copy_constructible_v<Sessions> && !std::is_copy_assignable_v<Sessions>);
static_assert(std::is_nothrow_move_constructible_v<Sessions> && std::is_nothrow_move_assignable_v<Sessions>);

// Returns the code of the Error that the call throws, or 0.
std::int32_t thrown(const std::function<void()> &call)
{
    try {
        call();
    } catch (const Error &error) {
        CHECK(std::string_view(error.what()) != "");
        return error.code();
    }
    return 0;
}

void request_is_applied_once()
{
    Sessions sessions;
    int balance = 0;
    const auto incarnation = sessions.register_client("client", "nonce", 1000ms);
    const auto deposit = [&] {
        balance += 10;
        return Body{7, std::to_string(balance)};
    };
    for (const auto role : {Role::led, Role::replayed}) {
        const auto answer = sessions.apply({"client", incarnation, 1}, 2000ms, deposit);
        CHECK(answer.role() == role && answer.status() == 7 && answer.body() == "10");
    }
    CHECK(balance == 10);
    CHECK(sessions.apply({"client", incarnation, 2}, 2000ms, [] { return std::string("bytes alone"); }).status() == 0);
    CHECK(sessions.peek("client", incarnation, 2)->body() == "bytes alone");
    CHECK(!sessions.peek("client", incarnation, 3));
    const onceflight::SessionRequest other = {"client", incarnation, 2, 0, "sixteen bytes!!!"};
    EXPECT(ONCEFLIGHT_E_CONFLICT, thrown([&] { (void)sessions.peek(other); }));
}

void begin_and_record_work_without_apply()
{
    Sessions sessions;
    const SessionRequest request{"client", 0, 1};
    CHECK(!sessions.begin(request, 0ms));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)sessions.snapshot(); }));
    sessions.record(request, 1, "body");
    const auto again = sessions.begin(request, 0ms);
    CHECK(again && again->status() == 1 && again->body() == "body");
}

void exception_does_not_block_later_requests()
{
    Sessions sessions;
    const SessionRequest request{"client", 0, 1};
    const auto refuses = [&]() -> Body { throw std::runtime_error("half done"); };
    bool caught = false;
    try {
        (void)sessions.apply(request, 0ms, refuses);
    } catch (const std::runtime_error &) {
        caught = true;
    }
    CHECK(caught);
    sessions.record(request, -1, "failed");
    CHECK(sessions.apply(request, 0ms, refuses).status() == -1);

    const SessionRequest next{"client", 0, 2};
    try {
        (void)sessions.apply(next, 0ms, refuses);
    } catch (const std::runtime_error &) {
        (void)sessions.snapshot();
    }
    CHECK(sessions.apply({"other", 0, 1}, 0ms, [] { return "done"; }).body() == "done");
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { sessions.record(next, -1, "too late"); }));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, thrown([&] { (void)sessions.apply(next, 0ms, refuses); }));
}

void abandoned_entry_is_closed_and_never_executed_again()
{
    Sessions sessions;
    const SessionRequest request{"client", 0, 1};
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { sessions.abandon(request); }));
    CHECK(!sessions.begin(request, 0ms));
    sessions.abandon(request);
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, thrown([&] { (void)sessions.begin(request, 0ms); }));
    CHECK(!sessions.begin({"client", 0, 2}, 0ms));
}

void sequential_client_begins_at_any_number()
{
    Sessions sessions;
    const auto apply = [&](std::uint64_t seq, std::string body) {
        return sessions.apply({"client", ONCEFLIGHT_SEQUENTIAL, seq}, 0ms, [&] { return body; });
    };
    CHECK(apply(10, "ten").role() == Role::led);
    CHECK(apply(10, "again").body() == "ten" && apply(5, "five").body() == "ten");
    CHECK(apply(11, "eleven").role() == Role::led);
}

void digests_have_sixteen_bytes()
{
    Sessions sessions;
    const auto one = fingerprint({"pay", "10"}), other = fingerprint({"pay", "99"});
    const auto body = [] { return std::string("paid"); };
    CHECK(sessions.apply({"client", 0, 1, 0, one}, 0ms, body).role() == Role::led);
    CHECK(sessions.apply({"client", 0, 1, 0, one}, 0ms, body).role() == Role::replayed);
    EXPECT(ONCEFLIGHT_E_CONFLICT, thrown([&] { (void)sessions.apply({"client", 0, 1, 0, other}, 0ms, body); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { (void)sessions.begin({"client", 0, 2, 0, "short"}, 0ms); }));
}

void sessions_expire_by_log_time()
{
    Sessions sessions(SessionLimits().timeout(1s).window(2).max_sessions(2));
    const auto a = sessions.register_client("a", "n", 0ms);
    sessions.register_client("b", "n", 0ms);
    sessions.keep_alive("a", a, 999ms);
    CHECK(sessions.expire(1s) == 1);
    EXPECT(ONCEFLIGHT_E_EXPIRED, thrown([&] { sessions.unregister("b"); }));
    const auto acked = [&](std::uint64_t seq, std::uint64_t ack) { (void)sessions.begin({"a", a, seq, ack}, 1s); };
    EXPECT(ONCEFLIGHT_E_WINDOW_FULL, thrown([&] { acked(3, 0); }));
    EXPECT(ONCEFLIGHT_E_MALFORMED, thrown([&] { acked(3, 4); }));
    EXPECT(0, thrown([&] { acked(3, 2); }));
    sessions.record({"a", a, 3}, 0, "");
    EXPECT(ONCEFLIGHT_E_SEQ_STALE, thrown([&] { acked(1, 0); }));
    const auto second = sessions.register_client("a", "another", 1s);
    EXPECT(ONCEFLIGHT_E_FENCED, thrown([&] { acked(3, 0); }));
    CHECK(second > a && sessions.stats().sessions == 1 && sessions.stats().now_ms == 1000);
    EXPECT(ONCEFLIGHT_E_FENCED, thrown([&] { sessions.unregister("a", a); }));
    sessions.unregister("a", second);
    CHECK(sessions.stats().sessions == 0);
}

void limits_reach_the_table()
{
    Sessions sessions(SessionLimits().max_response_len(4).max_session_bytes(6).max_bytes(9));
    const auto apply = [&](std::string_view client, std::string body) {
        (void)sessions.apply({client, 0, 1}, 0ms, [&] { return body; });
    };
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, thrown([&] { apply("a", "12345"); }));
    for (const char *client : {"b", "c", "d"})
        apply(client, "1234");
    CHECK(sessions.stats().response_bytes == 8);
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { Sessions(SessionLimits().window(65)); }));
    EXPECT(0, thrown([] { Sessions(SessionLimits().timeout(forever)); }));
}

void snapshot_outlives_its_table_and_is_restored()
{
    std::optional<Sessions> first(std::in_place);
    const auto client = first->register_client("client", "nonce", 5ms);
    (void)first->apply({"client", client, 1}, 6ms, [] { return std::string("kept"); });
    const Response snapshot = first->snapshot();
    first.reset();
    Sessions restored = Sessions::restore(snapshot.body());
    CHECK(restored.begin({"client", client, 1}, 7ms)->body() == "kept");
    Sessions moved = std::move(restored);
    CHECK(moved.stats().now_ms == 7);
    EXPECT(ONCEFLIGHT_E_NULL, thrown([&] { (void)restored.stats(); })); // NOLINT: The test is about the moved-from object.
    EXPECT(ONCEFLIGHT_E_FORMAT, thrown([] { (void)Sessions::restore("garbage"); }));
}

void saved_rows_round_trip()
{
    std::string own;
    std::map<std::string, std::string, std::less<>> rows;
    const auto put = [&](std::optional<std::string_view> client, std::optional<std::string_view> row) {
        if (!client)
            own = row.value();
        else if (row)
            rows[std::string(*client)] = *row;
        else
            rows.erase(std::string(*client));
    };
    Sessions sessions;
    for (const char *client : {"", "b", "c"})
        (void)sessions.apply({client, 0, 1}, 5ms, [] { return std::string("kept"); });
    int deleted = 0;
    sessions.save(put, [&] { ++deleted; });
    CHECK(deleted == 1 && sessions.clock() >= 5ms);
    sessions.start_clock();
    sessions.unregister("b");
    sessions.save(put);
    CHECK(rows.size() == 2);
    Sessions loaded = Sessions::load(own, {rows.at("c"), rows.at("")});
    CHECK(loaded.snapshot().body() == sessions.snapshot().body());
    EXPECT(ONCEFLIGHT_E_FORMAT, thrown([&] { (void)Sessions::load(own, {rows.at("c")}); }));
    (void)loaded.begin({"", 0, 2}, 6ms);
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { loaded.save(put); }));
}

} // namespace

int main()
{
    RUN(request_is_applied_once);
    RUN(begin_and_record_work_without_apply);
    RUN(exception_does_not_block_later_requests);
    RUN(abandoned_entry_is_closed_and_never_executed_again);
    RUN(sequential_client_begins_at_any_number);
    RUN(digests_have_sixteen_bytes);
    RUN(sessions_expire_by_log_time);
    RUN(limits_reach_the_table);
    RUN(snapshot_outlives_its_table_and_is_restored);
    RUN(saved_rows_round_trip);
    return check_done("sessions_raii");
}
