// The adapter for C++. It executes the driver's commands, which ../README.md describes. With the
// argument `dispatcher`, it calls Dispatcher::run instead of Table::run.
#include <onceflight.hpp>
#include <onceflight-async.hpp>

#include <future>
#include <iostream>
#include <map>
#include <mutex>
#include <sstream>
#include <thread>

namespace {

using onceflight::Table;

// C++ has no option `ttl_from`. With that option, the work returns a `Cached` with a TTL.
bool values_state_ttl = false;

struct Command {
    explicit Command(const std::string &line)
    {
        std::istringstream words(line);
        words >> id >> verb;
        for (std::string word; words >> word;)
            fields[word.substr(0, word.find('='))] = word.substr(word.find('=') + 1);
    }

    bool has(const std::string &name) const { return fields.count(name) != 0; }
    const std::string &operator[](const std::string &name) const { return fields.at(name); }
    std::uint64_t number(const std::string &name) const { return std::stoull(fields.at(name)); }
    onceflight::milliseconds duration(const std::string &name) const { return onceflight::milliseconds(number(name)); }

    std::string id;
    std::string verb;
    std::map<std::string, std::string> fields;
};

struct Failure : std::runtime_error {
    using runtime_error::runtime_error;
};

void report(const std::string &id, const std::string &text)
{
    static std::mutex output;
    const std::lock_guard lock(output);
    std::cout << id << ' ' << text << std::endl;
}

// Returns the reply of `action`, or the description of its exception.
template <typename Action>
std::string reply_of(const Action &action)
{
    try {
        return action();
    } catch (const Failure &failure) {
        return std::string("failure ") + failure.what();
    } catch (const onceflight::WorkFailed &failure) {
        return std::string("failure ") + failure.what();
    } catch (const onceflight::Error &error) {
        return std::string("error ") + error.name();
    }
}

Table open_table(const Command &command)
{
    values_state_ttl = command.has("ttl_from");
    onceflight::Options options;
    if (command.has("ttl"))
        options.completed_ttl(command.duration("ttl"));
    if (command.has("stale_for"))
        options.stale_for(command.duration("stale_for"));
    if (command.has("renew_before"))
        options.renew_before(command.duration("renew_before"));
    if (command.has("at_most_once"))
        options.at_most_once();
    if (command.has("heartbeat"))
        options.heartbeat(command.number("heartbeat") == 1);
    if (command.has("max_lead"))
        options.max_lead(command.duration("max_lead"));
    if (command.has("store_timeout"))
        options.store_timeout(command.duration("store_timeout"));
    if (command.has("fail_all"))
        options.on_cancel(onceflight::OnCancel::fail_all);
    if (command.has("max_in_flight"))
        options.max_in_flight(command.number("max_in_flight"));
    if (command.has("max_waiters"))
        options.max_waiters(command.number("max_waiters"));
    if (command.has("max_completed"))
        options.max_completed(command.number("max_completed"));
    if (command.has("max_response_len"))
        options.max_response_len(command.number("max_response_len"));
    if (command.has("evict_by_popularity"))
        options.evict_by_popularity();
    return command["url"] == "memory:" ? Table(options) : Table::open(command["url"], options);
}

onceflight::Request request_of(const Command &command)
{
    onceflight::Request request(command["key"]);
    if (command.has("fingerprint"))
        request.fingerprint = command["fingerprint"];
    if (command.has("timeout"))
        request.timeout = command.duration("timeout");
    if (command.has("ttl"))
        request.ttl = command.duration("ttl");
    if (command.has("lease"))
        request.lease = command.duration("lease");
    request.recover = command.has("recover");
    return request;
}

// Returns or throws the result of the work that `ending` ends.
std::string value_of(const Command &ending)
{
    if (ending.verb == "fail")
        throw Failure(ending["value"]);
    return ending["value"];
}

onceflight::Cached<std::string> value_with_ttl_of(const Command &ending)
{
    const std::string value = value_of(ending);
    return onceflight::Cached(value).ttl(onceflight::milliseconds(std::stoi(value.substr(value.find('@') + 1))));
}

std::string run_blocking(const Table &table, const Command &command, std::future<Command> &next)
{
    const auto work = [&] {
        report(command.id, "works");
        return next.get();
    };
    if (values_state_ttl)
        return *table.run(request_of(command), [&] { return value_with_ttl_of(work()); });
    return table.run(request_of(command), [&] { return value_of(work()); }).body();
}

// Calls Dispatcher::run with work that ends on another thread, and waits for a handler.
template <typename T>
auto dispatch(const Table &table, const Command &command, std::future<Command> &next, T (*produce)(const Command &))
{
    static const onceflight::Dispatcher dispatcher;
    const auto work = [&](onceflight::Promise<T> promise) {
        report(command.id, "works");
        std::thread([promise, produce, ending = std::move(next)]() mutable {
            try {
                promise.set_value(produce(ending.get()));
            } catch (const Failure &) {
                promise.set_exception(std::current_exception());
            }
        }).detach();
    };
    const auto reply = std::make_shared<std::promise<typename onceflight::Promise<T>::result_type>>();
    auto future = reply->get_future();
    dispatcher.run<T>(
        table, request_of(command), work, [reply](auto result) { reply->set_value(std::move(result)); },
        [reply](std::exception_ptr error) { reply->set_exception(error); });
    return future.get();
}

std::string run_with_dispatcher(const Table &table, const Command &command, std::future<Command> &next)
{
    if (values_state_ttl)
        return *dispatch(table, command, next, value_with_ttl_of);
    return dispatch(table, command, next, value_of).body();
}

std::string begin(const Table &table, const Command &command, std::future<Command> &next)
{
    auto outcome = table.begin(request_of(command));
    if (!outcome.leads())
        return outcome.bypassed() ? "bypass" : std::string(outcome.response().body());
    auto &lead = outcome.lead();
    const auto details = lead.details();
    report(command.id, "attempt " + std::to_string(details.attempt) + " fence " + std::to_string(details.fence));
    const Command ending = next.get();
    if (ending.verb == "return" && ending.has("ttl"))
        lead.complete_for(0, ending["value"], ending.duration("ttl"));
    else if (ending.verb == "return")
        lead.complete(0, ending["value"]);
    else if (ending.verb == "cancel")
        lead.cancel();
    else if (ending.verb == "abandon")
        lead.abandon();
    else
        lead.decline();
    return "ok";
}

std::string execute(std::shared_ptr<Table> &table, const Command &command)
{
    if (command.verb == "stats") {
        const auto stats = table->stats();
        return std::to_string(stats.in_flight) + ' ' + std::to_string(stats.waiting);
    }
    if (command.verb == "get") {
        const auto cached = table->get(command["key"]);
        return cached ? std::string(cached->body()) : "nothing";
    }
    if (command.verb == "evict") { // The C++ header leaves the operators' calls to the C API.
        const auto *key = reinterpret_cast<const std::uint8_t *>(command["key"].data());
        const auto code = onceflight_evict(table->get(), nullptr, 0, key, command["key"].size());
        return code < 0 ? std::string("error ") + onceflight_err_name(code) : "ok";
    }
    if (command.verb == "open")
        table = std::make_shared<Table>(open_table(command));
    else if (command.verb == "insert")
        table->insert(command["key"], command["value"]);
    else if (command.verb == "forget")
        table->forget(command["key"]);
    else if (command.verb == "forget_if")
        table->forget_if(command["key"], command["value"]);
    else if (command.verb == "clear")
        table->clear();
    else if (command.verb == "close")
        table->close();
    else
        throw std::invalid_argument("there is no command " + command.verb);
    return "ok";
}

} // namespace

int main(int argc, char **argv)
{
    auto run = run_blocking;
    if (argc > 1 && argv[1] == std::string("dispatcher"))
        run = run_with_dispatcher;
    std::cin.tie(nullptr); // Otherwise reading would flush the output without its lock.
    std::shared_ptr<Table> table;
    std::map<std::string, std::promise<Command>> endings;
    for (std::string line; std::getline(std::cin, line);) {
        const Command command(line);
        if (command.verb == "run" || command.verb == "begin") {
            std::thread([run, table, command, next = endings[command.id].get_future()]() mutable {
                const auto call = command.verb == "run" ? run : begin;
                report(command.id, reply_of([&] { return call(*table, command, next); }));
            }).detach();
        } else if (endings.count(command.id) != 0) {
            endings[command.id].set_value(command);
        } else {
            report(command.id, reply_of([&] { return execute(table, command); }));
        }
    }
    std::_Exit(0); // After a failed scenario, other threads may still be waiting.
}
