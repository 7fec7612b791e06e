/* Unloads a plugin that contains the static library while a background thread of that library
 * has work pending. The plugin is compiled with PLUGIN. */
#include <semaphore.h>

#include "onceflight.h"

#ifdef PLUGIN
int keep(void *object, void (*destroy)(void *object));

int keep(void *object, void (*destroy)(void *object))
{
    onceflight_options *options = onceflight_options_new();
    onceflight_table *table = NULL; /* The table is deliberately leaked. */
    onceflight_lead lead = 0;
    onceflight_response *response = NULL;
    uint64_t followers;
    onceflight_options_set_completed_ttl_ms(options, 100);
    onceflight_table_new(options, &table);
    onceflight_options_free(options);
    onceflight_begin(table, (const uint8_t *)"key", 3, 0, &lead, &response);
    return onceflight_complete_object(table, lead, object, destroy, &followers);
}
#else
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

static int (*keep)(void *, void (*)(void *));

static void destroy(void *object)
{
    sem_post((sem_t *)object);
}

static void *use(void *destroyed)
{
    return keep(destroyed, destroy) == 0 ? destroyed : NULL;
}

int main(int count, char **arguments)
{
    pthread_t user; /* The call runs on a thread that exits, because a live thread would keep the plugin loaded. */
    void *used = NULL;
    sem_t destroyed;
    void *plugin = dlopen(arguments[count - 1], RTLD_NOW | RTLD_LOCAL);
    alarm(300);
    if (plugin == NULL || sem_init(&destroyed, 0, 0) != 0)
        return 1;
    *(void **)&keep = dlsym(plugin, "keep");
    if (pthread_create(&user, NULL, use, &destroyed) != 0 || pthread_join(user, &used) != 0 || used == NULL)
        return 1;
    if (dlclose(plugin) != 0 || sem_wait(&destroyed) != 0)
        return 1;
    puts("plugin: 1 passed, 0 failed");
    return 0;
}
#endif
