// Usage: asio_plugin PLUGIN COPY ISOLATED. Unloads plugins that have called async_run. They are
// compiled with PLUGIN, and ISOLATED uses none of the program's symbols. The tests need several
// files, because a plugin that has used the program's context stays loaded.
#include <utility> // Asio 1.22 uses std::exchange without including this header.

#include <asio/io_context.hpp>

#include "onceflight-asio.hpp"

namespace {

// The work returns bytes, because sharing an object keeps a plugin loaded in any case.
asio::awaitable<std::string> render()
{
    co_return "page";
}

void request_page(asio::io_context &context, const onceflight::Table &table, std::string &reply)
{
    const auto on_answer = [&reply](std::exception_ptr, const onceflight::Answer &answer) { reply = answer.body(); };
    asio::co_spawn(context, onceflight::async_run(table, "key", render), on_answer);
}

} // namespace

#ifdef PLUGIN
extern "C" void plugin_request_page(asio::io_context &context, const onceflight::Table &table, std::string &reply)
{
    request_page(context, table, reply);
}

/// Leads and follows on a context that ends with this call. Returns whether both got the page.
extern "C" bool plugin_use_own_context()
{
    const onceflight::Table table;
    asio::io_context context;
    std::string led;
    request_page(context, table, led);
    context.run();
    context.restart();

    onceflight::Outcome leader = table.begin("key");
    std::string shared;
    request_page(context, table, shared);
    context.poll();
    leader.lead().complete(0, "shared page");
    context.run();
    return led == "page" && shared == "shared page";
}

#else
#include <dlfcn.h>

#include "../c/check.h"

namespace {

const char *leader_file;
const char *follower_file;
const char *isolated_file;

/// Lets a plugin request the page, and calls `on_idle` when that call has ended or has to wait.
/// Returns whether the plugin is still loaded after `dlclose`.
bool stays_loaded(const char *file, asio::io_context &context, const onceflight::Table &table, const std::function<void()> &on_idle)
{
    void *plugin = dlopen(file, RTLD_NOW | RTLD_LOCAL);
    REQUIRE(plugin != nullptr);
    std::string reply;
    reinterpret_cast<decltype(&request_page)>(dlsym(plugin, "plugin_request_page"))(context, table, reply);
    context.poll();
    on_idle();
    context.run();
    CHECK(reply == "page");
    dlclose(plugin);
    return dlopen(file, RTLD_LAZY | RTLD_NOLOAD) != nullptr;
}

void plugin_that_created_the_dispatcher_stays_loaded()
{
    const onceflight::Table table;
    asio::io_context context;
    CHECK(stays_loaded(leader_file, context, table, [] {}));
}

// The program exports its symbols, so the plugin finds the dispatcher in the program's cache.
void plugin_that_waited_on_the_programs_dispatcher_stays_loaded()
{
    const onceflight::Table table;
    asio::io_context context;
    std::string reply;
    request_page(context, table, reply);
    context.run();
    context.restart();
    onceflight::Outcome leader = table.begin("key");
    CHECK(stays_loaded(follower_file, context, table, [&] { leader.lead().complete(0, "page"); }));
}

void isolated_plugin_stays_loaded_only_for_the_programs_context()
{
    void *plugin = dlopen(isolated_file, RTLD_NOW | RTLD_LOCAL);
    REQUIRE(plugin != nullptr);
    CHECK(reinterpret_cast<bool (*)()>(dlsym(plugin, "plugin_use_own_context"))());
    dlclose(plugin);
    CHECK(dlopen(isolated_file, RTLD_LAZY | RTLD_NOLOAD) == nullptr);

    const onceflight::Table table;
    asio::io_context context;
    CHECK(stays_loaded(isolated_file, context, table, [] {}));
}

} // namespace

int main(int argc, char **argv)
{
    REQUIRE(argc == 4);
    leader_file = argv[1];
    follower_file = argv[2];
    isolated_file = argv[3];
    RUN(plugin_that_created_the_dispatcher_stays_loaded);
    RUN(plugin_that_waited_on_the_programs_dispatcher_stays_loaded);
    RUN(isolated_plugin_stays_loaded_only_for_the_programs_context);
    return check_done("asio_plugin");
}
#endif
