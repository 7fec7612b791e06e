// Usage: drogon_example TERM|INT. Tests that the Drogon example answers its accepted requests after
// that signal. Drogon can run only once in a process, so the same run first meets failing queries
// and a client that disconnects.
#define main example_main
#include "drogon_server.cpp"
#undef main

#include <trantor/net/EventLoopThread.h>

#include <csignal>
#include <future>

#include "../c/check.h"

namespace {

constexpr unsigned client_count = 8;
constexpr int burst_size = 60;

int stop_signal;

// Returns the status and the body of the response.
std::future<std::string> request_price(trantor::EventLoop *loop, std::uint16_t port, const std::string &item)
{
    const auto reply = std::make_shared<std::promise<std::string>>();
    const auto client = drogon::HttpClient::newHttpClient("127.0.0.1", port, false, loop);
    const auto request = drogon::HttpRequest::newHttpRequest();
    request->setPath("/prices/" + item);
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

// The example's query fails for every item except tea.
void check_burst_of_failures(trantor::EventLoop *loop, std::uint16_t port)
{
    std::vector<std::future<std::string>> replies;
    for (int i = 0; i < burst_size; ++i)
        replies.push_back(request_price(loop, port, std::to_string(i)));
    for (auto &reply : replies)
        CHECK(reply.get().starts_with("500"));
    CHECK(queries.exchange(0) == burst_size);
}

void check_disconnected_leader(trantor::EventLoop *loop, std::uint16_t port)
{
    auto outcome = prices.begin("coffee");
    const trantor::InetAddress address("127.0.0.1", port);
    const std::string request = "GET /prices/coffee HTTP/1.1\r\n\r\n";
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    REQUIRE(connect(fd, address.getSockAddr(), sizeof(sockaddr_in)) == 0);
    REQUIRE(send(fd, request.data(), request.size(), 0) > 0);
    wait_for_followers(request_count + 1);
    close(fd);
    auto reply = request_price(loop, port, "coffee");
    wait_for_followers(request_count + 2);

    outcome.lead().cancel(); // The request of the closed connection now runs the query.
    CHECK(reply.get().starts_with("500"));
    CHECK(queries.exchange(0) == 1);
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
    check_burst_of_failures(clients.getLoop(), port);
    check_burst_of_failures(clients.getLoop(), port); // The failures were not cached.
    check_disconnected_leader(clients.getLoop(), port);

    std::vector<std::future<std::string>> replies;
    for (unsigned i = 0; i < client_count; ++i)
        replies.push_back(request_price(clients.getLoop(), port, "tea"));
    wait_for_followers(request_count + client_count);

    std::raise(stop_signal);
    CHECK(request_price(clients.getLoop(), port, "tea").get() == "503 ");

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
