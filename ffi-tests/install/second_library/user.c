/* Calls onceflight and another Rust library in one program. */
#include <onceflight.h>
#include <stdbool.h>
#include <stdio.h>

bool second_catches_panic(void);

int main(void)
{
    onceflight_table *table;
    if (onceflight_table_new(NULL, &table) != ONCEFLIGHT_OK || !second_catches_panic())
        return 1;
    onceflight_table_free(table);
    puts(onceflight_version_string());
    return 0;
}
