/* Loads two builds of a plugin in turn, as Apache does at a graceful restart: host FIRST SECOND */
#include <dlfcn.h>
#include <stdio.h>

int main(int count, char **arguments)
{
    for (int build = 1; build < count; build++) {
        void *plugin = dlopen(arguments[build], RTLD_NOW | RTLD_GLOBAL);
        int (*serve)(void);
        if (plugin == NULL) {
            puts(dlerror());
            return 1;
        }
        *(void **)&serve = dlsym(plugin, "serve");
        if (serve() != 0 || dlclose(plugin) != 0)
            return 1;
        if (dlopen(arguments[build], RTLD_LAZY | RTLD_NOLOAD) == NULL) {
            puts("the plugin was unloaded, so it can't affect its next build");
            return 1;
        }
    }
    printf("exported: %s\n", dlsym(dlopen(NULL, RTLD_LAZY), "onceflight_table_new") != NULL ? "yes" : "no");
    return 0;
}
