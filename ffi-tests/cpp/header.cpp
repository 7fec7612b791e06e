// Checks that the C++ header is self-contained, and that a program can share objects with its
// plugin. The plugin is compiled with PLUGIN.
#include "onceflight.hpp"
#include "onceflight.hpp"

struct Price {
    int cents;
};

[[gnu::visibility("default")]] int price(const onceflight::Table &table);

#ifdef PLUGIN
int price(const onceflight::Table &table)
{
    return table.run("price", [] { return Price{2}; })->cents;
}
#else
int main()
{
    const onceflight::Table table(onceflight::Options().completed_ttl(std::chrono::hours(1)));
    return table.run("price", [] { return Price{1}; })->cents == 1 && price(table) == 1 ? 0 : 1;
}
#endif
