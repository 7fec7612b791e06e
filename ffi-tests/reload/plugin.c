/* Prints the BUILD to which its variable and its function belong. */
#include <stdio.h>

#include "onceflight.h"

int module_build = BUILD;

int function_build(void)
{
    return BUILD;
}

int serve(void)
{
    onceflight_table *table = NULL;
    int32_t code = onceflight_table_new(NULL, &table);
    onceflight_table_free(table);
    printf("%d %d, ", module_build, function_build());
    return code;
}
