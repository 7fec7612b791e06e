/* Checks that the headers compile after the macros and global names that programs often have. This
 * file is compiled as C and as C++, and is not linked. */
#ifdef _WIN32
#include <windows.h>
#else
#include <X11/XKBlib.h>
#include <X11/Xatom.h>
#include <X11/Xlib.h>
#include <X11/Xutil.h>
#endif

/* These macros stand in for Qt's keywords. */
#define emit
#define foreach(variable, container) for (variable : container)
#define forever for (;;)
#define signals public
#define slots

/* The C++ headers have friends with these names. */
struct Dispatcher;
struct Event;
struct Queue;
struct Sessions;
struct Table;

#include "onceflight.h"
#ifdef __cplusplus
#include "onceflight.hpp"
#if ONCEFLIGHT_EXCEPTIONS
#include "onceflight-async.hpp"
#endif
#endif

void macros_are_still_defined(void)
{
    forever {
        break;
    }
}
