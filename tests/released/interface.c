/* A program written against the released C header. It must compile against the current header, link with the current
 * library, and find its options there. */
#include "../../ffi-tests/c/check.h"

#include "declarations.h"

static void released_options_are_accepted_by_name(void)
{
    onceflight_options *options = onceflight_options_new();
    for (const char *const *name = option_names; *name != NULL; name++)
        check_code(ONCEFLIGHT_OK, onceflight_options_set(options, *name, 1), *name, __FILE__, __LINE__);
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_options_set(options, "never_released", 1));
    onceflight_options_free(options);
}

int main(void)
{
    RUN(released_options_are_accepted_by_name);
    return check_done("interface");
}
