/* Keeps its orders and its keys in one file, shop.db, which it also opens with the system's SQLite. It places each order
   once, and then prints the file's integrity and the number of orders. */
#include <onceflight.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>

enum { ORDERS = 20, TIMEOUT_MS = 60000, TEXT_SIZE = 1024 };

static void fail(const char *message)
{
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static int32_t check(int32_t code)
{
    char message[TEXT_SIZE];
    size_t size = sizeof message;
    if (code < 0) {
        onceflight_last_error(message, &size);
        fail(message);
    }
    return code;
}

static int print_row(void *unused, int columns, char **values, char **names)
{
    (void)unused, (void)columns, (void)names;
    puts(values[0]);
    return 0;
}

/* Each statement gets its own connection. If that connection cannot see the store's locks, it deletes the write-ahead
   log when it closes. */
static void execute(const char *statement, sqlite3_callback on_row)
{
    sqlite3 *connection;
    char setup[TEXT_SIZE];
    size_t size = sizeof setup;
    check(onceflight_sql("sqlite:", "connection", setup, &size));
    if (sqlite3_open("shop.db", &connection) || sqlite3_busy_timeout(connection, TIMEOUT_MS) ||
        sqlite3_exec(connection, setup, NULL, NULL, NULL) || sqlite3_exec(connection, statement, on_row, NULL, NULL))
        fail(sqlite3_errmsg(connection));
    sqlite3_close(connection);
}

int main(void)
{
    onceflight_table *table;
    onceflight_options *options = onceflight_options_new();
    check(onceflight_options_set_store_timeout_ms(options, TIMEOUT_MS));
    check(onceflight_table_open("sqlite:shop.db", options, &table));
    onceflight_options_free(options);
    execute("CREATE TABLE IF NOT EXISTS orders (details)", NULL);
    for (uint8_t order = 0; order < ORDERS; order++) {
        onceflight_lead lead;
        onceflight_response *response;
        if (check(onceflight_begin(table, &order, 1, TIMEOUT_MS, &lead, &response)) == ONCEFLIGHT_LEAD) {
            execute("INSERT INTO orders VALUES (randomblob(900))", NULL);
            check(onceflight_complete(table, lead, 200, &order, 1));
        }
        onceflight_response_free(response);
    }
    onceflight_table_free(table);
    execute("SELECT (SELECT group_concat(integrity_check) FROM pragma_integrity_check) || ', ' || count(*) FROM orders",
            print_row);
    return 0;
}
