/* Opens the store at the URL in the first argument, and prints "opened" or the error message. */
#include <onceflight.h>
#include <stdio.h>

int main(int argc, char **argv)
{
    onceflight_table *table = NULL;
    char message[1000] = "opened";
    size_t size = sizeof message;
    if (argc != 2)
        return 2;
    if (onceflight_table_open(argv[1], NULL, &table) != ONCEFLIGHT_OK)
        onceflight_last_error(message, &size);
    onceflight_table_free(table);
    puts(message);
    return 0;
}
