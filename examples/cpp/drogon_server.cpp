// A Drogon server with an adapter for its coroutines, `SharedRun`, which you can copy. The server
// sends itself 50 requests, and checks that they cause one database query. After SIGTERM, it answers
// the requests that it has accepted before it exits.
//
//     c++ -std=c++20 drogon_server.cpp -ldrogon -ltrantor $(pkg-config --cflags --libs onceflight jsoncpp) -o drogon_server
#include <drogon/drogon.h>
#include <onceflight-async.hpp>

#include <filesystem>
#include <iostream>

namespace {

using namespace std::chrono_literals;

// Awaits Dispatcher::run for work that returns a `drogon::Task<T>`. The work runs on the caller's
// event loop, and the caller resumes there after the work has ended.
template <typename T>
class SharedRun : public drogon::CallbackAwaiter<typename onceflight::Promise<T>::result_type> {
public:
    SharedRun(const onceflight::Dispatcher &dispatcher, const onceflight::Table &table, onceflight::Request request,
              std::function<drogon::Task<T>()> work)
        : dispatcher_(dispatcher), table_(table), request_(std::move(request)), work_(std::move(work))
    {
    }

    void await_suspend(std::coroutine_handle<> caller)
    {
        trantor::EventLoop *loop = trantor::EventLoop::getEventLoopOfCurrentThread();
        if (loop == nullptr)
            throw std::logic_error("await SharedRun on the thread of an event loop");
        dispatcher_.run<T>(
            table_, request_,
            [this, loop](onceflight::Promise<T> promise) { loop->queueInLoop([this, promise] { lead(promise); }); },
            [this, loop, caller](auto result) {
                this->setValue(std::move(result));
                loop->queueInLoop(caller);
            },
            [this, loop, caller](std::exception_ptr error) {
                this->setException(error);
                loop->queueInLoop(caller);
            });
    }

private:
    drogon::AsyncTask lead(onceflight::Promise<T> promise)
    {
        try {
            // The task is destroyed in this statement, before the caller can resume.
            T value = co_await work_();
            promise.set_value(std::move(value));
        } catch (...) {
            promise.set_exception(std::current_exception());
        }
    }

    const onceflight::Dispatcher &dispatcher_;
    const onceflight::Table &table_;
    const onceflight::Request request_;
    const std::function<drogon::Task<T>()> work_;
};

constexpr int request_count = 50;

struct Row {
    int cents;
};

const onceflight::Table prices(onceflight::Options().completed_ttl(10min));
const onceflight::Dispatcher dispatcher;
std::atomic<int> queries{0};
std::atomic<int> active_requests{0};
std::atomic<bool> is_stopping{false};

// Delays the shutdown while a request handler runs.
struct ActiveRequest {
    ActiveRequest() { ++active_requests; }
    ActiveRequest(const ActiveRequest &) = delete;
    ~ActiveRequest()
    {
        // The decrement is queued, because Drogon sends the response after the handler has returned.
        trantor::EventLoop::getEventLoopOfCurrentThread()->queueInLoop([] { --active_requests; });
    }
};

// Drogon calls this function inside a signal handler, so it only sets a flag.
void stop()
{
    is_stopping = true;
}

// The work and the dispatcher's handlers use the event loops, which `quit` destroys. The server
// therefore quits only after its last request has ended.
void quit_when_drained()
{
    if (is_stopping && active_requests == 0)
        drogon::app().quit();
    else
        drogon::app().getLoop()->runAfter(50ms, quit_when_drained);
}

// This function simulates a database client. A real query needs a timeout.
drogon::Task<Row> query_database(std::string item)
{
    ++queries;
    co_await drogon::sleepCoro(trantor::EventLoop::getEventLoopOfCurrentThread(), 100ms);
    if (item != "tea")
        throw std::runtime_error("the query failed");
    co_return Row{350};
}

drogon::Task<drogon::HttpResponsePtr> get_price(drogon::HttpRequestPtr, std::string item)
{
    const ActiveRequest active;
    const auto response = drogon::HttpResponse::newHttpResponse();
    if (is_stopping) {
        response->setStatusCode(drogon::k503ServiceUnavailable);
        co_return response;
    }
    const auto query = [&] { return query_database(item); };
    const auto row = co_await SharedRun<Row>(dispatcher, prices, item, query);
    response->setBody(std::to_string(row->cents));
    co_return response;
}

int finished = 0;
int correct = 0;

// Sends one request. The last response stops the server.
void fetch_price()
{
    const auto client = drogon::HttpClient::newHttpClient("127.0.0.1", drogon::app().getListeners().front().toPort());
    const auto request = drogon::HttpRequest::newHttpRequest();
    request->setPath("/prices/tea");
    client->sendRequest(request, [client](drogon::ReqResult result, const drogon::HttpResponsePtr &response) {
        if (result == drogon::ReqResult::BadServerAddress) { // The server is not listening yet.
            drogon::app().getLoop()->runAfter(10ms, fetch_price);
            return;
        }
        correct += result == drogon::ReqResult::Ok && response->body() == "350";
        if (++finished == request_count)
            stop();
    });
}

} // namespace

int main()
{
    auto &app = drogon::app();
    app.setTermSignalHandler(stop).setIntSignalHandler(stop);
    app.registerBeginningAdvice(quit_when_drained);
    app.registerHandler("/prices/{item}", &get_price, {drogon::Get});
    app.registerBeginningAdvice([] {
        for (int i = 0; i < request_count; ++i)
            fetch_price();
    });
    app.setUploadPath((std::filesystem::temp_directory_path() / "drogon_server").string());
    app.addListener("127.0.0.1", 0).setThreadNum(4).run();

    std::cout << correct << " requests were served by " << queries << " query\n";
    return correct == request_count && queries == 1 ? 0 : 1;
}
