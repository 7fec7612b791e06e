/* Checks that a library without stores names the feature that a URL needs. */
#define _POSIX_C_SOURCE 200809L
#include "support.h"

static int rejects(const char *url, int32_t code, const char *message)
{
    onceflight_table *table = NULL;
    char detail[256];
    size_t size = sizeof detail;
    return onceflight_table_open(url, NULL, &table) == code && table == NULL &&
           onceflight_last_error(detail, &size) == ONCEFLIGHT_OK && strstr(detail, message) != NULL;
}

static void missing_store_names_its_feature(void)
{
    CHECK(rejects("sqlite:records.db", ONCEFLIGHT_E_UNSUPPORTED, "feature `sqlite`"));
    CHECK(rejects("postgresql://localhost:1/app", ONCEFLIGHT_E_UNSUPPORTED, "feature `postgres`"));
    CHECK(rejects("mariadb://localhost:1/app", ONCEFLIGHT_E_UNSUPPORTED, "feature `mysql`"));
    CHECK(rejects("rediss-cluster://localhost:1", ONCEFLIGHT_E_UNSUPPORTED, "feature `redis`"));
    CHECK(rejects("memcached://localhost:1", ONCEFLIGHT_E_UNSUPPORTED, "feature `memcached`"));
}

static void unknown_scheme_is_invalid(void)
{
    CHECK(rejects("nowhere:", ONCEFLIGHT_E_INVALID, "memory:"));
}

int main(void)
{
    RUN(missing_store_names_its_feature);
    RUN(unknown_scheme_is_invalid);
    return check_done("core_build");
}
