// Helpers for the tests of onceflight-async.hpp and onceflight-asio.hpp.
#ifndef ASYNC_SUPPORT_HPP
#define ASYNC_SUPPORT_HPP

#include "onceflight-async.hpp"

#include <future>

#include "../c/durable.h"

/// An exception of the work. It has no message on the heap, because TSan cannot see the reference
/// count with which the standard library orders the destruction of a shared exception.
struct Outage {};

inline onceflight::Table open_table(onceflight::Options options = {})
{
    return onceflight::Table::open(url, options.completed_ttl(std::chrono::hours(1)));
}

inline std::string describe(onceflight::Role role)
{
    const char *const names[] = {"led", "shared", "replayed", "bypassed", "overtaken", "unrecorded"};
    return names[static_cast<int>(role)];
}

inline std::string describe(const onceflight::Answer &answer)
{
    return describe(answer.role()) + ' ' + (answer.kept() ? std::string(answer.body()) : "unkept");
}

inline std::string describe(const onceflight::Result<int> &result)
{
    return describe(result.role()) + ' ' + std::to_string(*result);
}

inline std::string describe(const std::exception_ptr &exception)
{
    try {
        std::rethrow_exception(exception);
    } catch (const Outage &) {
        return "Outage";
    } catch (const onceflight::WorkFailed &) {
        return "WorkFailed";
    } catch (const onceflight::Error &error) {
        return error.name();
    }
}

/// Describes what a follower receives after its leader has thrown an Outage.
inline std::string shared_outage()
{
    return in_memory() ? "Outage" : "WorkFailed";
}

/// A call of Dispatcher::run. A second call of a handler terminates the program.
template <typename T = std::string>
class Call {
public:
    Call(const onceflight::Dispatcher &dispatcher, const onceflight::Table &table, const onceflight::Request &request)
    {
        const auto handler = [sender = sender_](const auto &result) { sender->set_value(describe(result)); };
        std::promise<std::unique_ptr<onceflight::Promise<T>>> started;
        started_ = started.get_future();
        auto work = [started = std::move(started)](onceflight::Promise<T> promise) mutable {
            started.set_value(std::make_unique<onceflight::Promise<T>>(promise));
        };
        wait_ = dispatcher.run<T>(table, request, std::move(work), handler, handler);
    }

    /// Waits for the work to start, and takes its promise.
    onceflight::Promise<T> promise() { return *started_.get(); }
    /// Waits for a handler, and describes its argument.
    std::string reply() { return reply_.get(); }
    bool has_reply() const { return reply_.wait_for(std::chrono::seconds(0)) == std::future_status::ready; }
    bool cancel() const { return wait_.cancel(); }

private:
    std::future<std::unique_ptr<onceflight::Promise<T>>> started_;
    std::shared_ptr<std::promise<std::string>> sender_ = std::make_shared<std::promise<std::string>>();
    std::future<std::string> reply_ = sender_->get_future();
    onceflight::Wait wait_;
};

#endif
