// What a server on Asio writes without onceflight: a map from each key to its waiters or its cached result.
//
// Like `async_run`, it is thread-safe, shares objects and exceptions, and resumes each caller on its own executor. A
// hit does not suspend, and a leader runs the work in its own coroutine. It has no capacity, timeouts or cancellation.
#ifndef WAITERS_HPP
#define WAITERS_HPP

#include <chrono>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include <asio.hpp>

template <typename T>
class WaiterMap {
  public:
    using Clock = std::chrono::steady_clock;
    using Value = std::shared_ptr<const T>;

    // With a TTL of zero, the map caches nothing.
    explicit WaiterMap(Clock::duration ttl) : ttl_(ttl) {}

    template <typename Work>
    asio::awaitable<Value> run(const std::string &key, Work work) {
        std::unique_lock lock(mutex_);
        const auto [position, is_new] = entries_.try_emplace(key);
        Entry &entry = position->second;
        if (entry.value && Clock::now() < entry.expiry) co_return entry.value;
        if (!is_new && !entry.value) co_return co_await follow(entry, std::move(lock));
        entry.value.reset();
        lock.unlock();

        Value value;
        std::exception_ptr error;
        try {
            value = std::make_shared<const T>(co_await work());
        } catch (...) {
            error = std::current_exception();
        }
        for (const Waiter &waiter : settle(key, value)) waiter(error, value);
        if (error) std::rethrow_exception(error);
        co_return value;
    }

  private:
    using Signature = void(std::exception_ptr, Value);
    using Waiter = std::function<Signature>;

    struct Entry {
        Value value;  // This is null while the work runs.
        Clock::time_point expiry;
        std::vector<Waiter> waiters;
    };

    static asio::awaitable<Value> follow(Entry &entry, std::unique_lock<std::mutex> lock) {
        const auto enqueue = [&](auto handler) {
            // Another thread may resume this coroutine as soon as the mutex is free, so the lock leaves its frame.
            const std::unique_lock held = std::move(lock);
            const auto resume = std::make_shared<decltype(handler)>(std::move(handler));
            entry.waiters.push_back([resume](std::exception_ptr error, Value value) {
                asio::post(asio::get_associated_executor(*resume), [=] { (*resume)(error, value); });
            });
        };
        co_return co_await asio::async_initiate<const asio::use_awaitable_t<> &, Signature>(enqueue, asio::use_awaitable);
    }

    // Caches the value or removes the key, and returns the key's waiters.
    std::vector<Waiter> settle(const std::string &key, const Value &value) {
        const std::lock_guard lock(mutex_);
        const auto position = entries_.find(key);
        std::vector<Waiter> waiters = std::move(position->second.waiters);
        if (value && ttl_ > Clock::duration::zero()) {
            position->second = Entry{value, Clock::now() + ttl_, {}};
        } else {
            entries_.erase(position);
        }
        return waiters;
    }

    const Clock::duration ttl_;
    std::mutex mutex_;
    std::unordered_map<std::string, Entry> entries_;
};

#endif
