// A singleflight written with the standard library alone: a mutex, an unordered_map and a shared_future per key.
#pragma once

#include <future>
#include <memory>
#include <mutex>
#include <string>
#include <unordered_map>

using Response = std::shared_ptr<const std::string>;

class Flights {
  public:
    template <typename Work>
    Response run(const std::string &key, Work work) {
        std::promise<Response> promise;
        {
            std::unique_lock<std::mutex> lock(mutex_);
            auto found = flights_.find(key);
            if (found != flights_.end()) {
                auto future = found->second;
                lock.unlock();
                return future.get();
            }
            flights_.emplace(key, promise.get_future().share());
        }
        try {
            Response response = work();
            promise.set_value(response);
            forget(key);
            return response;
        } catch (...) {
            promise.set_exception(std::current_exception());
            forget(key);
            throw;
        }
    }

  private:
    void forget(const std::string &key) {
        std::lock_guard<std::mutex> lock(mutex_);
        flights_.erase(key);
    }

    std::mutex mutex_;
    std::unordered_map<std::string, std::shared_future<Response>> flights_;
};
