// Usage: drogon_example TERM|INT. Tests that the Drogon example answers its accepted requests after
// that signal. Drogon can run only once in a process.
#define main example_main
#include "drogon_server.cpp"
#undef main

#include <trantor/net/EventLoopThread.h>

#include <csignal>
#include <future>

#include "../c/check.h"

namespace {

constexpr unsigned client_count = 8;

int stop_signal;

// Returns the status and the body of the response.
std::future<std::string> request_tea(trantor::EventLoop *loop, std::uint16_t port)
{
    const auto reply = std::make_shared<std::promise<std::string>>();
    const auto client = drogon::HttpClient::newHttpClient("127.0.0.1", port, false, loop);
    const auto request = drogon::HttpRequest::newHttpRequest();
    request->setPath("/prices/tea");
    client->sendRequest(request, [client, reply](drogon::ReqResult result, const drogon::HttpResponsePtr &response) {
        if (result == drogon::ReqResult::Ok)
            reply->set_value(std::to_string(response->statusCode()) + ' ' + std::string(response->body()));
        else
            reply->set_value("no response");
    });
    return reply->get_future();
}

void wait_for_followers(unsigned count)
{
    while (prices.stats().waiting != count)
        std::this_thread::sleep_for(1ms);
}

void signal_drains_the_server()
{
    // The test holds the lead, so that no request can finish before the signal.
    auto outcome = prices.begin("tea");
    std::thread server(example_main);
    wait_for_followers(request_count);
    const auto port = drogon::app().getListeners().front().toPort();

    trantor::EventLoopThread clients;
    clients.run();
    std::vector<std::future<std::string>> replies;
    for (unsigned i = 0; i < client_count; ++i)
        replies.push_back(request_tea(clients.getLoop(), port));
    wait_for_followers(request_count + client_count);

    std::raise(stop_signal);
    CHECK(request_tea(clients.getLoop(), port).get() == "503 ");

    outcome.lead().cancel(); // One of the requests now runs the query.
    for (auto &reply : replies)
        CHECK(reply.get() == "200 350");
    server.join();
    CHECK(queries == 1);
}

} // namespace

int main(int argc, char **argv)
{
    REQUIRE(argc == 2);
    stop_signal = std::string_view(argv[1]) == "INT" ? SIGINT : SIGTERM;
    RUN(signal_drains_the_server);
    return check_done("drogon_example");
}
