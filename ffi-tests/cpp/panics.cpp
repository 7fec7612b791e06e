// A panic may occur after the library has taken an object, so the C++ layer must not destroy the
// object too. The macros below simulate this: each call succeeds, but returns ONCEFLIGHT_E_PANIC.
#include "../c/check.h"

#define onceflight_insert_object(...) (onceflight_insert_object(__VA_ARGS__), ONCEFLIGHT_E_PANIC)
#define onceflight_complete_object_for(...) (onceflight_complete_object_for(__VA_ARGS__), ONCEFLIGHT_E_PANIC)
#define onceflight_abandon_with_object(...) (onceflight_abandon_with_object(__VA_ARGS__), ONCEFLIGHT_E_PANIC)
#include "onceflight.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

template <typename Call>
void expect_single_owner(const Call &cache)
{
    const Table table(Options().completed_ttl(1h));
    const auto object = std::make_shared<int>(7);
    std::int32_t code = ONCEFLIGHT_OK;
    try {
        cache(table, object);
    } catch (const Error &error) {
        code = error.code();
    }
    EXPECT(ONCEFLIGHT_E_PANIC, code);
    REQUIRE(object.use_count() == 2);
    table.clear();
    CHECK(object.use_count() == 1);
}

void inserted_object_is_destroyed_once()
{
    expect_single_owner([](const Table &table, const auto &object) { table.insert("key", object); });
}

void result_is_destroyed_once()
{
    expect_single_owner(
        [](const Table &table, const auto &object) { static_cast<void>(table.run("key", [&] { return object; })); });
}

void exception_is_destroyed_once()
{
    const auto exception = std::make_shared<int>(7);
    try {
        Table().run("key", [&] { throw exception; });
    } catch (const std::shared_ptr<int> &caught) {
        CHECK(caught == exception && exception.use_count() == 2);
    }
    CHECK(exception.use_count() == 1);
}

} // namespace

int main()
{
    RUN(inserted_object_is_destroyed_once);
    RUN(result_is_destroyed_once);
    RUN(exception_is_destroyed_once);
    return check_done("panics");
}
