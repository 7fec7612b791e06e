// Usage: paused_store URL. Tests the dispatcher while the Redis of scripts/servers.sh is paused. A
// call that waited for the store would hang, because only the calling thread resumes the server.
#include "async_support.hpp"

namespace {

using namespace onceflight;
using namespace std::chrono_literals;

/// Pauses Redis for its lifetime.
struct Pause {
    Pause() { REQUIRE(std::system("\"$ONCEFLIGHT_TEST_SERVERS\"/redis.freeze") == 0); }
    ~Pause() { REQUIRE(std::system("\"$ONCEFLIGHT_TEST_SERVERS\"/redis.thaw") == 0); }
};

Table open_with_timeout(Duration timeout)
{
    return open_table(Options().store_timeout(timeout).lease(24h).at_most_once());
}

/// Returns what another process would receive for the key.
std::string stored_result(const std::string &key)
{
    return open_with_timeout(1h).run(key, [] { return "repeated"; }).body();
}

void leaders_wait_for_the_store_without_a_thread()
{
    const Table table = open_with_timeout(1h);
    const Dispatcher dispatcher;
    Call<> completing(dispatcher, table, new_key());
    Call<> failing(dispatcher, table, new_key());
    Call<> abandoning(dispatcher, table, new_key());
    std::vector promises{completing.promise(), failing.promise(), abandoning.promise()};
    {
        const Pause pause;
        promises[0].set_value("done");
        promises[1].set_exception(std::make_exception_ptr(Outage()));
        promises.clear();
        CHECK(!completing.cancel());
        const Call<> claiming(dispatcher, table, new_key());

        // The dispatcher's thread still serves another table.
        const Table memory;
        Call<> leader(dispatcher, memory, "key");
        Call<> follower(dispatcher, memory, "key");
        leader.promise().set_value("done");
        CHECK(follower.reply() == "shared done");

        CHECK(claiming.cancel());
        CHECK(!completing.has_reply() && !failing.has_reply() && !abandoning.has_reply());
    }
    CHECK(completing.reply() == "led done");
    CHECK(failing.reply() == "Outage");
    CHECK(abandoning.reply() == "ONCEFLIGHT_E_CANCELLED");
}

void result_is_stored_after_a_timeout()
{
    const Table table = open_with_timeout(5s);
    const Dispatcher dispatcher;
    const std::string key = new_key();
    Call<> leader(dispatcher, table, key);
    const auto promise = leader.promise();
    {
        const Pause pause;
        promise.set_value("done");
        Call<> claiming(dispatcher, table, new_key());
        CHECK(leader.reply() == "unrecorded done");
        CHECK(claiming.reply() == "ONCEFLIGHT_E_STORE");
    }
    CHECK(stored_result(key) == "done");
}

void destruction_does_not_wait_for_the_store()
{
    const Table table = open_with_timeout(1h);
    std::optional<Dispatcher> dispatcher(std::in_place);
    const std::string key = new_key();
    Call<> leader(*dispatcher, table, key);
    const auto promise = leader.promise();
    {
        const Pause pause;
        promise.set_value("done");
        Call<> claiming(*dispatcher, table, new_key());
        dispatcher.reset();
        CHECK(leader.reply() == "unrecorded done");
        CHECK(claiming.reply() == "ONCEFLIGHT_E_CLOSED");
    }
    CHECK(stored_result(key) == "done");
}

} // namespace

int main(int argc, char **argv)
{
    REQUIRE(has_url(argc, argv));
    RUN(leaders_wait_for_the_store_without_a_thread);
    RUN(result_is_stored_after_a_timeout);
    RUN(destruction_does_not_wait_for_the_store);
    return check_done("paused_store");
}
