// Table::get, insert, forget_if and clear; Cached; early refreshes; and results that exceed a limit.
#include "../c/check.h"
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

template <typename Call>
std::int32_t thrown(const Call &call)
{
    try {
        static_cast<void>(call());
    } catch (const Error &error) {
        return error.code();
    }
    return ONCEFLIGHT_OK;
}

// It can be neither copied nor moved.
struct Image {
    explicit Image(int width) : width(width) { ++alive; }
    Image(const Image &) = delete;
    ~Image() { --alive; }
    int width;
    static inline int alive = 0;
};

void inserted_values_are_returned_by_get_and_run()
{
    const Table table(Options().completed_ttl(1h));
    CHECK(!table.get("text") && !table.get<int>("number"));
    table.insert("text", "page");
    table.insert("body", Body{201, "created"});
    table.insert("number", 7);
    table.insert("owner", std::make_unique<Image>(3));
    CHECK(table.get("text")->body() == "page" && table.get("body")->status() == 201);
    CHECK(*table.get<int>("number") == 7 && (*table.get<std::unique_ptr<Image>>("owner"))->width == 3);
    CHECK(table.run("text", [] { return "other"; }).body() == "page" && *table.run("number", [] { return 8; }) == 7);
    const auto made = table.run("image", [] { return Image(5); });
    CHECK(table.get<Image>("image") == made.share());
    table.clear();
    CHECK(!table.get("text") && !table.get<Image>("image") && Image::alive == 1);
}

void get_rejects_another_type()
{
    const Table table(Options().completed_ttl(1h));
    table.insert("number", 7);
    table.insert("text", "page");
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.get("number"); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.get<long>("number"); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.get<int>("text"); }));
}

void strings_are_readable_in_every_form()
{
    const Table table(Options().completed_ttl(1h));
    table.insert("bytes", std::string("text"));
    table.insert("pointer", std::make_shared<std::string>("text"));
    static_cast<void>(table.run("object", [] { return Cached(std::string("text")); }));
    static_cast<void>(table.run("body", [] { return Cached(Body{0, "text"}); }));
    for (const char *key : {"bytes", "pointer", "object", "body"}) {
        CHECK(table.get(key)->body() == "text" && table.get<Body>(key)->data == "text");
        CHECK(*table.get<std::string>(key) == "text" && **table.get<std::shared_ptr<const std::string>>(key) == "text");
        CHECK(table.run(key, [] { return "other"; }).body() == "text");
        CHECK(*table.run(key, [] { return Cached(std::string("other")); }) == "text");
    }
    table.insert("status", Body{201, "created"});
    CHECK(table.get<Body>("status")->status == 201);
}

void objects_are_readable_with_and_without_a_pointer()
{
    const Table table(Options().completed_ttl(1h));
    const auto original = table.run("object", [] { return Image(1); }).share();
    table.insert("const", original);
    table.insert("mutable", std::make_shared<Image>(1));
    table.insert("unique", std::make_unique<Image>(1));
    for (const char *key : {"object", "const", "mutable", "unique"}) {
        const auto image = table.get<Image>(key);
        CHECK(image->width == 1 && *table.get<std::shared_ptr<const Image>>(key) == image);
        CHECK(table.run(key, [] { return Image(2); }).share() == image);
        CHECK(*table.run(key, [] { return std::make_shared<const Image>(2); }) == image);
    }
    const auto survivor = table.get<Image>("unique");
    table.clear();
    CHECK(Image::alive == 2 && survivor->width == 1);
}

void conversions_neither_remove_const_nor_follow_null()
{
    const Table table(Options().completed_ttl(1h));
    table.insert("const", std::make_shared<const int>(1));
    table.insert("null", std::shared_ptr<int>());
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.get<std::shared_ptr<int>>("const"); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.run("null", [] { return 1; }); }));
    CHECK(*table.get<std::shared_ptr<int>>("null") == nullptr);
}

struct Opaque;

void pointers_to_incomplete_types_are_cached()
{
    const Table table(Options().completed_ttl(1h));
    CHECK(*table.run("opaque", [] { return std::shared_ptr<const Opaque>(); }) == nullptr);
    CHECK(*table.run("void", [] { return std::shared_ptr<const void>(); }) == nullptr);
    CHECK(*table.run("array", [] { return std::shared_ptr<const int[]>(); }) == nullptr);
}

void string_weighs_its_length_unless_it_has_a_weight()
{
    const Table table(Options().completed_ttl(1h));
    static_cast<void>(table.run("given", [] { return Cached(std::string(1 << 20, 'x')).weight(0); }));
    CHECK(table.stats().completed_bytes < 1 << 10);
    static_cast<void>(table.run("default", [] { return Cached(std::string(1 << 20, 'x')).ttl(1h); }));
    CHECK(table.stats().completed_bytes > 1 << 20);
}

/// This type has no `operator==`.
struct Address {
    int port;
};

struct Token {
    operator std::string_view() const { return text; }
    std::string text;
};

void forget_if_removes_only_the_result_that_was_seen()
{
    const Table table(Options().completed_ttl(1h));
    const auto check = [&](const auto &first, const auto &second) {
        const auto seen = table.run("key", first);
        table.forget_if("key", seen);
        const auto renewed = table.run("key", second);
        table.forget_if("key", seen);
        CHECK(renewed.role() == Role::led && table.run("key", second).role() == Role::replayed);
        table.forget_if("key", renewed);
        table.forget_if("key", renewed);
        CHECK(table.stats().completed == 0);
    };
    check([] { return "old"; }, [] { return "new"; });
    check([] { return Body{200, "same"}; }, [] { return Body{201, "same"}; });
    check([] { return Cached(std::string("old")); }, [] { return Cached(std::string("new")); });
    check([] { return Image(1); }, [] { return Image(1); });
    check([] { return std::vector<Address>(1); }, [] { return std::vector<Address>(1); });
    check([] { return Cached(Token{"old"}); }, [] { return Cached(Token{"new"}); });
    check([] { return std::shared_ptr<const std::string>(); }, [] { return std::make_shared<const std::string>("new"); });

    table.insert("text", "old");
    table.insert("number", 7);
    table.forget_if("text", "old");
    table.forget_if("number", 7);
    CHECK(table.stats().completed == 0);
}

void forget_if_accepts_a_converted_result()
{
    const Table table(Options().completed_ttl(1h));
    const auto check = [&](const auto &read) {
        table.insert("key", "old");
        const auto seen = read();
        table.forget_if("key", seen);
        CHECK(!table.get("key"));
        table.insert("key", "new");
        table.forget_if("key", seen);
        CHECK(table.get("key"));
    };
    check([&] { return table.get<std::string>("key"); });
    check([&] { return table.get<Body>("key"); });
    check([&] { return table.run("key", [] { return Cached(std::string()); }); });
    check([&] { return table.run("key", [] { return std::make_shared<const std::string>(); }); });
}

void forget_if_leaves_a_running_refresh_alone()
{
    const Table table(Options().completed_ttl(1h).renew_before(1h));
    table.insert("key", "old");
    Outcome refresh = table.begin("key");
    table.forget_if("key", "old");
    CHECK(!table.get("key"));
    refresh.lead().complete(0, "new");
    CHECK(table.get("key")->body() == "new");
}

void failed_early_refresh_returns_the_valid_object()
{
    const Table table(Options().completed_ttl(1h).renew_before(1h));
    table.insert("key", 7);
    const auto standard = table.run("key", []() -> int { throw std::runtime_error("unavailable"); });
    const auto other = table.run("key", []() -> int { throw 503; });
    CHECK(*standard == 7 && standard.role() == Role::replayed && *other == 7);
    const auto forget_and_fail = [&]() -> int {
        table.forget("other");
        throw Error(503, "unavailable");
    };
    table.insert("other", 7);
    EXPECT(503, thrown([&] { return table.run("other", forget_and_fail); }));
}

void eviction_by_popularity_is_rejected_with_at_most_once()
{
    EXPECT(ONCEFLIGHT_OK, thrown([] { return Table(Options().evict_by_popularity()); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { return Table(Options().evict_by_popularity().at_most_once()); }));
}

void rejected_insert_destroys_its_object()
{
    const Table table(Options().completed_ttl(1h).max_completed_bytes(1000));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, thrown([&] { table.insert("key", std::make_unique<Image>(1), 2000); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([] { Table().insert("key", std::make_unique<Image>(1)); }));
    CHECK(Image::alive == 0);
}

void weighted_objects_respect_the_byte_limit()
{
    const Table table(Options().completed_ttl(1h).max_completed_bytes(32 << 20));
    for (int width = 0; width < 200; ++width) {
        const Result<Image> image =
            table.run(std::to_string(width), [&] { return Cached<Image>(std::in_place, width).weight(1 << 20); });
        CHECK(image->width == width);
    }
    CHECK(Image::alive > 0 && Image::alive <= 32);
}

void object_ttl_overrides_that_of_the_table()
{
    const Table caching(Options().completed_ttl(1h)), uncached;
    CHECK(*caching.run("key", [] { return Cached(7).ttl(0s); }) == 7 && !caching.get<int>("key"));
    CHECK(*uncached.run("key", []() -> Expected<Cached<int>> { return Cached(7).ttl(1h).weight(100); }) == 7);
    CHECK(*uncached.run("key", [] { return 8; }) == 7 && uncached.stats().completed_bytes > 100);
}

void large_result_has_no_default_limit()
{
    const Table table(Options().completed_ttl(1h));
    CHECK(table.run("film", [] { return std::string(17 << 20, 'x'); }).kept());
    CHECK(table.get("film")->body().size() == 17 << 20);
}

void at_most_once_does_not_repeat_an_oversized_result()
{
    const Table table(Options().completed_ttl(1h).at_most_once().max_response_len(4));
    const Queue queue(table);
    const auto receipt = table.run("order", [&] {
        CHECK(queue.begin("order", 1).pending());
        return "a long receipt";
    });
    CHECK(receipt.role() == Role::led && !receipt.kept() && receipt.body() == "a long receipt");
    EXPECT(ONCEFLIGHT_E_NOT_KEPT, queue.next(forever)->outcome.code());
    EXPECT(ONCEFLIGHT_E_NOT_KEPT, thrown([&] { return table.run("order", [] { return "paid"; }); }));
    EXPECT(ONCEFLIGHT_E_NOT_KEPT, thrown([&] { return table.get("order"); }));
}

void run_backs_off_from_a_failing_refresh()
{
    // The result is stale immediately, and stays usable for an hour.
    const Table table(Options().completed_ttl(1h).renew_before(1h));
    table.insert("key", "old");
    int failures = 0;
    const auto refresh = [&]() -> std::string {
        ++failures;
        throw Error(503, "unavailable");
    };
    for (int calls = 0; calls < 100 && calls == failures; ++calls)
        CHECK(table.run("key", refresh).body() == "old");
    CHECK(failures >= 3 && failures < 100 && table.begin("key").leads());
}

void run_accepts_anything_that_converts_to_a_request()
{
    struct Order {
        operator Request() const { return "key"; }
    };
    const Table table(Options().completed_ttl(1h));
    const auto role = [&](auto &&key) { return table.run(key, [] {}).role(); };
    CHECK(table.run({"key"}, [] {}).role() == Role::led);
    CHECK(role(Order()) == Role::replayed && role(Request("key")) == Role::replayed);
    CHECK(role(std::string("key")) == Role::replayed && role(Request("key").key) == Role::replayed);
}

void outcome_has_the_result_that_run_shared()
{
    const Table table(Options().completed_ttl(1h));
    const Queue queue(table);
    const auto token = table.run("token", [] { return Cached(std::string("abc")); });
    CHECK(queue.begin("token", 1).result<std::string>() == token.share());
    CHECK(table.begin("token").response().body().empty());
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.begin("token").result<int>(); }));
    EXPECT(ONCEFLIGHT_E_INVALID, thrown([&] { return table.begin("vacant").result<std::string>(); }));

    const auto next_result = [&] { return queue.next(forever)->outcome.result<std::string>(); };
    const auto fail = [&] {
        CHECK(queue.begin("failing", 2).pending());
        throw Error(ONCEFLIGHT_E_FORMAT, "from the work");
    };
    EXPECT(ONCEFLIGHT_E_FORMAT, thrown([&] { table.run("failing", fail); }));
    EXPECT(ONCEFLIGHT_E_FORMAT, thrown(next_result));

    const Outcome leader = table.begin("closing");
    CHECK(queue.begin("closing", 3).pending());
    table.close();
    EXPECT(ONCEFLIGHT_E_CLOSED, thrown(next_result));
}

} // namespace

int main()
{
    RUN(inserted_values_are_returned_by_get_and_run);
    RUN(get_rejects_another_type);
    RUN(strings_are_readable_in_every_form);
    RUN(objects_are_readable_with_and_without_a_pointer);
    RUN(conversions_neither_remove_const_nor_follow_null);
    RUN(pointers_to_incomplete_types_are_cached);
    RUN(string_weighs_its_length_unless_it_has_a_weight);
    RUN(forget_if_removes_only_the_result_that_was_seen);
    RUN(forget_if_accepts_a_converted_result);
    RUN(forget_if_leaves_a_running_refresh_alone);
    RUN(failed_early_refresh_returns_the_valid_object);
    RUN(eviction_by_popularity_is_rejected_with_at_most_once);
    RUN(rejected_insert_destroys_its_object);
    RUN(weighted_objects_respect_the_byte_limit);
    RUN(object_ttl_overrides_that_of_the_table);
    RUN(large_result_has_no_default_limit);
    RUN(at_most_once_does_not_repeat_an_oversized_result);
    RUN(run_backs_off_from_a_failing_refresh);
    RUN(run_accepts_anything_that_converts_to_a_request);
    RUN(outcome_has_the_result_that_run_shared);
    return check_done("cache");
}
