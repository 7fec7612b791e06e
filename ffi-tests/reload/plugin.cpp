// Prints the BUILD to which its inline variable and its singleton belong. The singleton's build is
// shared as an object, which keeps the plugin loaded even with the shared library.
#include <cstdio>

#include "onceflight.hpp"

inline int module_build = BUILD;

inline int &singleton_build()
{
    static int build = BUILD;
    return build;
}

extern "C" int serve()
{
    const onceflight::Table table;
    const auto shared = table.run("build", [] { return singleton_build(); });
    std::printf("%d %d, ", module_build, *shared);
    return 0;
}
