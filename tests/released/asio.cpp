// A program that uses everything in the onceflight-asio.hpp of a46b73a. It must compile against the current header.
#include <utility> // Asio 1.22 uses std::exchange without including this header.

#include <asio/co_spawn.hpp>
#include <asio/io_context.hpp>

#include "onceflight-asio.hpp"

using namespace onceflight;
using asio::awaitable;
using ContextExecutor = asio::io_context::executor_type;

template <typename T, typename Executor = asio::any_io_executor>
awaitable<T, Executor> work();

template <typename T, typename Received>
constexpr bool returns = std::is_same_v<decltype(async_run(Table(), "key", work<T>)), awaitable<Received>>;

static_assert(returns<void, Answer> && returns<std::string, Answer> && returns<std::string_view, Answer> && returns<Body, Answer>);
static_assert(returns<int, Result<int>> && returns<Cached<std::string>, Result<std::string>>);
static_assert(returns<Expected<int>, Result<int>> && returns<Expected<void>, Answer>);

// The header includes the other two.
static_assert(std::is_default_constructible_v<Table> && std::is_default_constructible_v<Dispatcher>);

awaitable<void> keys(const Table &table, const Request &request, const std::string &key)
{
    const Answer answer = co_await async_run(table, "key", work<std::string>);
    co_await async_run(table, key, work<std::string>);
    co_await async_run(table, std::string_view(key), work<std::string>);
    co_await async_run(table, request, work<std::string>, __FILE__);
}

awaitable<Answer> braced_request(const Table &table)
{
    return async_run(table, {"key"}, work<std::string>);
}

awaitable<Answer> move_only_work(const Table &table)
{
    return async_run(table, "key", [owned = std::make_unique<int>()]() mutable { return work<void>(); });
}

awaitable<Result<std::unique_ptr<int>>, ContextExecutor> move_only_value_on_another_executor(const Table &table)
{
    return async_run(table, "key", work<std::unique_ptr<int>, ContextExecutor>);
}

void spawned(asio::io_context &context, const Table &table)
{
    asio::co_spawn(context, async_run(table, "key", work<std::string>), [](std::exception_ptr, Answer) {});
    asio::co_spawn(context, async_run(table, "key", work<int>), [](std::exception_ptr, Result<int>) {});
}
