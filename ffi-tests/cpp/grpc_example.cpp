// Tests the service of examples/cpp/grpc over TCP, with a catalog that responds when the test lets it.
#include <future>
#include <list>

#include "../c/check.h"
#include "local_server.hpp"
#include "price_service.hpp"

namespace {

using namespace std::chrono_literals;
using Clock = std::chrono::system_clock;

constexpr unsigned follower_count = 40;
constexpr int burst_size = 60;
constexpr int price_in_cents = 350;

// Delays the queries for any kind of tea until `response` is set, and answers other queries at once.
class Catalog final : public shop::Catalog::Service {
public:
    std::atomic<int> tea_queries{0};
    std::promise<Clock::time_point> first_deadline;
    std::promise<grpc::Status> response;

private:
    grpc::Status Find(grpc::ServerContext *context, const shop::Item *item, shop::Price *price) override
    {
        price->set_cents(price_in_cents);
        if (item->name().find("tea") == std::string::npos)
            return grpc::Status::OK;
        if (++tea_queries == 1)
            first_deadline.set_value(context->deadline());
        return status_.get();
    }

    const std::shared_future<grpc::Status> status_ = response.get_future();
};

struct Shop {
    explicit Shop(std::chrono::milliseconds catalog_timeout) : service(prices, catalog_server.connect(), catalog_timeout) {}

    void wait_for_followers(unsigned count) const
    {
        while (prices.stats().waiting != count)
            std::this_thread::sleep_for(1ms);
    }

    Catalog catalog;
    const LocalServer catalog_server{catalog};
    const onceflight::Table prices;
    PriceService service;
    const LocalServer price_server{service};
    const std::unique_ptr<shop::Prices::Stub> stub = shop::Prices::NewStub(price_server.connect());
};

class Call {
public:
    Call(const Shop &shop, const std::string &name)
    {
        item_.set_name(name);
        context_.set_deadline(Clock::now() + 10min);
        status_ = std::async(std::launch::async, [this, &shop] { return shop.stub->Get(&context_, item_, &price_); });
    }

    void cancel() { context_.TryCancel(); }
    grpc::StatusCode code() { return status_.get().error_code(); }
    bool receives_price() { return code() == grpc::OK && price_.cents() == price_in_cents; }

private:
    grpc::ClientContext context_;
    shop::Item item_;
    shop::Price price_;
    std::future<grpc::Status> status_;
};

std::list<Call> add_followers(const Shop &shop)
{
    std::list<Call> followers;
    for (unsigned i = 0; i < follower_count; ++i)
        followers.emplace_back(shop, "tea");
    shop.wait_for_followers(follower_count);
    return followers;
}

void followers_are_served_after_the_leaders_client_gives_up()
{
    Shop shop(1h);
    Call leader(shop, "tea");
    shop.catalog.first_deadline.get_future().wait();
    auto followers = add_followers(shop);

    leader.cancel();
    CHECK(leader.code() == grpc::CANCELLED);
    // This call uses the same connections, so it arrives after the cancellation.
    CHECK(Call(shop, "coffee").receives_price());

    shop.catalog.response.set_value(grpc::Status::OK);
    for (auto &follower : followers)
        CHECK(follower.receives_price());
    CHECK(shop.catalog.tea_queries == 1);
}

void query_has_its_own_deadline()
{
    Shop shop(1h);
    Call leader(shop, "tea");
    const auto remaining = shop.catalog.first_deadline.get_future().get() - Clock::now();
    CHECK(remaining > 30min && remaining < 2h);
    shop.catalog.response.set_value(grpc::Status::OK);
    CHECK(leader.receives_price());
}

void hung_catalog_times_out()
{
    Shop shop(100ms);
    CHECK(Call(shop, "tea").code() == grpc::UNAVAILABLE);
    shop.catalog.response.set_value(grpc::Status::OK);
}

void followers_share_the_catalogs_failure()
{
    Shop shop(1h);
    Call leader(shop, "tea");
    shop.catalog.first_deadline.get_future().wait();
    auto followers = add_followers(shop);

    shop.catalog.response.set_value(grpc::Status(grpc::INTERNAL, "the database is down"));
    CHECK(leader.code() == grpc::UNAVAILABLE);
    for (auto &follower : followers)
        CHECK(follower.code() == grpc::UNAVAILABLE);
    CHECK(shop.catalog.tea_queries == 1);
}

void cancelled_followers_stop_waiting()
{
    Shop shop(1h);
    Call leader(shop, "tea");
    shop.catalog.first_deadline.get_future().wait();
    for (auto &follower : add_followers(shop))
        follower.cancel();
    shop.wait_for_followers(0);

    shop.catalog.response.set_value(grpc::Status::OK);
    CHECK(leader.receives_price());
}

void burst_of_items_is_queried_at_the_same_time()
{
    Shop shop(1h);
    std::list<Call> calls;
    for (int i = 0; i < burst_size; ++i)
        calls.emplace_back(shop, "tea " + std::to_string(i));
    while (shop.catalog.tea_queries < burst_size)
        std::this_thread::sleep_for(1ms);

    shop.catalog.response.set_value(grpc::Status::OK);
    for (auto &call : calls)
        CHECK(call.receives_price());
}

void oversized_name_fails_only_its_own_call()
{
    Shop shop(1h);
    CHECK(Call(shop, std::string(1 << 20, 'x')).code() == grpc::UNAVAILABLE);
    CHECK(Call(shop, "coffee").receives_price());
}

} // namespace

int main()
{
    RUN(followers_are_served_after_the_leaders_client_gives_up);
    RUN(query_has_its_own_deadline);
    RUN(hung_catalog_times_out);
    RUN(followers_share_the_catalogs_failure);
    RUN(cancelled_followers_stop_waiting);
    RUN(burst_of_items_is_queried_at_the_same_time);
    RUN(oversized_name_fails_only_its_own_call);
    return check_done("grpc_example");
}
