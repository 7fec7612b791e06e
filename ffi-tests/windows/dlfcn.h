/* Provides the dynamic loader's POSIX functions to c/plugin.c on Windows. */
#include <windows.h>

#define dlopen(file, flags) ((void *)LoadLibraryA(file))
#define dlsym(module, name) ((void *)(uintptr_t)GetProcAddress((HMODULE)(module), name))
#define dlclose(module) (FreeLibrary((HMODULE)(module)) ? 0 : -1)
