// Table::get, insert and clear; Cached; and results that exceed a limit.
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
    const auto refresh = [&] { return table.run("key", []() -> std::string { throw Error(503, "unavailable"); }); };
    int failures = 0;
    while (failures < 100 && thrown(refresh) == 503)
        ++failures;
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

} // namespace

int main()
{
    RUN(inserted_values_are_returned_by_get_and_run);
    RUN(get_rejects_another_type);
    RUN(rejected_insert_destroys_its_object);
    RUN(weighted_objects_respect_the_byte_limit);
    RUN(object_ttl_overrides_that_of_the_table);
    RUN(large_result_has_no_default_limit);
    RUN(at_most_once_does_not_repeat_an_oversized_result);
    RUN(run_backs_off_from_a_failing_refresh);
    RUN(run_accepts_anything_that_converts_to_a_request);
    return check_done("cache");
}
