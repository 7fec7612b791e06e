/* With MinGW 10 under Wine 8, a thread that is detached right after its creation occasionally never
 * runs. Linking with --wrap=pthread_detach and this file leaves such threads joinable instead. */
#include <pthread.h>

int __wrap_pthread_detach(pthread_t thread)
{
    (void)thread;
    return 0;
}
