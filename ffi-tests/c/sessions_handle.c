/* The handle of a session table: snapshots, rows, limits, client names, NULL arguments and
 * threads. */
#define _POSIX_C_SOURCE 200809L
#include "sessions.h"

static const uint8_t DIGEST[16] = {1, 2, 3};

/* Applies the steps of a fixed log from `step` up to `end`. */
static void apply(onceflight_sessions *sessions, uint64_t step, uint64_t end)
{
    for (; step < end; step++) {
        char client[] = {(char)('a' + step % 7), '\0'};
        uint64_t seq = step / 7 + 1, now = step * 10, incarnation = registered_as(sessions, client, "n", now);
        if (outcome_of(sessions, client, incarnation, seq, seq > 2 ? seq - 2 : 0, DIGEST, now) == ONCEFLIGHT_LEAD) {
            char body[32];
            snprintf(body, sizeof body, "%s%d", client, (int)seq);
            EXPECT(ONCEFLIGHT_OK, record(sessions, client, incarnation, seq, (int32_t)seq, body));
        }
    }
}

static void replicas_and_restored_tables_agree(void)
{
    onceflight_sessions *one = new_sessions(), *other = new_sessions(), *copy;
    onceflight_response *bytes;
    apply(one, 0, 40);
    apply(other, 0, 40);
    CHECK(same_state(one, other));
    bytes = snapshot_of(one);
    apply(one, 40, 60);
    CHECK(!same_state(one, other)); /* This shows that the comparison can fail. */
    copy = restored_from(bytes);
    CHECK(same_state(copy, other));
    apply(copy, 30, 60); /* The range includes entries that were already applied. */
    CHECK(same_state(copy, one));
    CHECK(state_of(copy).sessions == 7 && state_of(copy).now_ms == 590);
    /* The snapshot includes the limits. */
    EXPECT(ONCEFLIGHT_E_WINDOW_FULL, begin(copy, "a", registered_as(copy, "a", "n", 590), 12));
    CHECK(expired_by(copy, 1590) == 7);
    onceflight_response_free(bytes);
    onceflight_sessions_free(one);
    onceflight_sessions_free(other);
    onceflight_sessions_free(copy);
}

static int32_t restore(const uint8_t *data, size_t len)
{
    onceflight_sessions *sessions = (onceflight_sessions *)(void *)&check_failures;
    int32_t code = onceflight_sessions_restore(data, len, &sessions);
    CHECK((sessions != NULL) == (code == ONCEFLIGHT_OK));
    onceflight_sessions_free(sessions);
    return code;
}

static void invalid_snapshot_is_rejected(void)
{
    onceflight_sessions *sessions = new_sessions();
    onceflight_response *bytes;
    size_t len, at;
    uint8_t *copy;
    apply(sessions, 0, 20);
    bytes = snapshot_of(sessions);
    len = onceflight_response_len(bytes);
    copy = (uint8_t *)malloc(len + 1);
    REQUIRE(copy != NULL);
    memcpy(copy, onceflight_response_data(bytes), len);
    copy[len] = 0;
    EXPECT(ONCEFLIGHT_OK, restore(copy, len));
    EXPECT(ONCEFLIGHT_E_FORMAT, restore(copy, len + 1));
    EXPECT(ONCEFLIGHT_E_FORMAT, restore(NULL, 0));
    EXPECT(ONCEFLIGHT_E_NULL, restore(NULL, 1));
    for (at = 0; at < len; at++) {
        EXPECT(ONCEFLIGHT_E_FORMAT, restore(copy, at));
        copy[at] ^= 0x55;
        EXPECT(ONCEFLIGHT_E_FORMAT, restore(copy, len));
        copy[at] ^= 0x55;
    }
    free(copy);
    onceflight_response_free(bytes);
    onceflight_sessions_free(sessions);
}

/* Simulates a database, with one row for the table and one for each client. */
#define ROWS 8

typedef struct {
    uint8_t *data;
    size_t len;
} stored_row;

typedef struct {
    stored_row own, rows[ROWS];
} database;

static void replace(stored_row *at, onceflight_slice row)
{
    free(at->data);
    at->data = NULL;
    at->len = row.len;
    if (row.data != NULL) {
        at->data = (uint8_t *)malloc(row.len);
        REQUIRE(at->data != NULL);
        memcpy(at->data, row.data, row.len);
    }
}

static void save(onceflight_sessions *sessions, database *to, size_t expected)
{
    onceflight_rows *rows = NULL;
    size_t index;
    int own = 0;
    REQUIRE(onceflight_sessions_save(sessions, &rows) == ONCEFLIGHT_OK && rows != NULL);
    CHECK(onceflight_rows_count(rows) == expected);
    for (index = 0; index < onceflight_rows_count(rows); index++) {
        onceflight_slice client, row;
        REQUIRE(onceflight_rows_at(rows, index, &client, &row) == ONCEFLIGHT_OK);
        if (client.data == NULL) {
            own++;
            replace(&to->own, row);
        } else {
            stored_row *at = &to->rows[client.data[0] % ROWS];
            CHECK(client.len == 1);
            replace(at, row);
        }
    }
    CHECK(own == 1);
    onceflight_rows_free(rows);
}

static int32_t load(const database *from, onceflight_sessions **sessions)
{
    onceflight_slice rows[ROWS];
    size_t count = 0, i;
    for (i = 0; i < ROWS; i++) {
        if (from->rows[i].data != NULL) {
            rows[count].data = from->rows[i].data;
            rows[count++].len = from->rows[i].len;
        }
    }
    return onceflight_sessions_load(from->own.data, from->own.len, rows, count, sessions);
}

static void save_returns_changed_rows(void)
{
    onceflight_sessions *sessions = new_sessions(), *loaded = NULL;
    database rows;
    size_t i;
    memset(&rows, 0, sizeof rows);
    apply(sessions, 0, 20);
    save(sessions, &rows, 8); /* There are seven sessions and the table's row. */
    save(sessions, &rows, 1);
    apply(sessions, 20, 22);
    EXPECT(ONCEFLIGHT_OK, unregister(sessions, "c"));
    save(sessions, &rows, 4); /* The changes are a, g, the deletion of c and the table's row. */
    REQUIRE(load(&rows, &loaded) == ONCEFLIGHT_OK);
    CHECK(same_state(loaded, sessions));
    save(loaded, &rows, 1);
    apply(loaded, 22, 40);
    apply(sessions, 22, 40);
    CHECK(same_state(loaded, sessions));
    onceflight_sessions_free(sessions);

    /* A corrupt or missing row is rejected. */
    sessions = (onceflight_sessions *)(void *)&check_failures;
    rows.own.data[20] ^= 1;
    EXPECT(ONCEFLIGHT_E_FORMAT, load(&rows, &sessions));
    CHECK(sessions == NULL);
    rows.own.data[20] ^= 1;
    EXPECT(ONCEFLIGHT_E_FORMAT, onceflight_sessions_load(rows.own.data, rows.own.len, NULL, 0, &sessions));
    EXPECT(ONCEFLIGHT_OK, load(&rows, &sessions));
    onceflight_sessions_free(sessions);
    onceflight_sessions_free(loaded);
    for (i = 0; i < ROWS; i++)
        free(rows.rows[i].data);
    free(rows.own.data);
}

static void rows_are_independent_handles(void)
{
    static const onceflight_slice nothing = {NULL, 0};
    onceflight_sessions *sessions = new_sessions(), *loaded = (onceflight_sessions *)(void *)&check_failures;
    onceflight_rows *rows = NULL, *none = (onceflight_rows *)(void *)&check_failures;
    onceflight_slice client = {(const uint8_t *)"x", 1}, row = {(const uint8_t *)"x", 1};
    uint64_t empty = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, NULL, 0, NULL, 0, 0, &empty));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_save(sessions, &rows));
    onceflight_sessions_free(sessions);
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_rows_at(rows, 2, &client, &row));
    CHECK(client.data == NULL && client.len == 0 && row.data == NULL && row.len == 0);
    EXPECT(ONCEFLIGHT_OK, onceflight_rows_at(rows, 0, &client, &row));
    CHECK(client.data != NULL && client.len == 0 && row.len > 0); /* An empty name differs from a missing one. */

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_rows_at(NULL, 0, &client, &row));
    CHECK(client.data == NULL && row.data == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_rows_at(rows, 0, NULL, &row));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_rows_at(rows, 0, &client, NULL));
    CHECK(onceflight_rows_count(NULL) == 0);
    onceflight_rows_free(NULL);
    onceflight_rows_free(rows);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_save(NULL, &none));
    CHECK(none == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_load(NULL, 1, NULL, 0, &loaded));
    CHECK(loaded == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_load(NULL, 0, NULL, 1, &loaded));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_load(NULL, 0, NULL, 0, NULL));
    EXPECT(ONCEFLIGHT_E_FORMAT, onceflight_sessions_load(NULL, 0, &nothing, 1, &loaded));

    sessions = new_sessions();
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_save(sessions, NULL));
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", 0, 1));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_save(sessions, &none));
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", 0, 1, 0, "x"));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_save(sessions, &rows));
    CHECK(onceflight_rows_count(rows) == 2);
    onceflight_rows_free(rows);
    onceflight_sessions_free(sessions);
}

static int32_t create_with(onceflight_session_limits limits)
{
    onceflight_sessions *sessions = (onceflight_sessions *)(void *)&check_failures;
    int32_t code = onceflight_sessions_with_limits(&limits, &sessions);
    CHECK((sessions != NULL) == (code == ONCEFLIGHT_OK));
    onceflight_sessions_free(sessions);
    return code;
}

static void out_of_range_limits_are_rejected(void)
{
    const onceflight_session_limits init = ONCEFLIGHT_SESSION_LIMITS_INIT;
    onceflight_session_limits limits;
    onceflight_sessions *sessions = NULL;
    struct {
        onceflight_session_limits known;
        uint64_t newer;
    } larger;
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_new(0, 1, 1, &sessions));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_new(1, 0, 1, &sessions));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_new(1, 65, 1, &sessions));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_new(1, 1, 0, &sessions));
    CHECK(sessions == NULL);
    EXPECT(ONCEFLIGHT_OK, create_with(init));
#define REJECTED(field, value) (limits = init, limits.field = (value), EXPECT(ONCEFLIGHT_E_INVALID, create_with(limits)))
    REJECTED(max_sessions, 0);
    REJECTED(max_sessions, UINT64_C(1) << 32);
    REJECTED(window, UINT64_C(1) << 32 | 1);
    REJECTED(timeout_ms, 0);
    REJECTED(max_response_len, (UINT64_C(1) << 31) + 1);
    REJECTED(max_bytes, 1); /* This is below the limit of a single session. */
    REJECTED(struct_size, offsetof(onceflight_session_limits, refuse_when_full));
    REJECTED(struct_size, 0);
#undef REJECTED
    memset(&larger, 0, sizeof larger);
    larger.known = init;
    larger.known.struct_size = sizeof larger;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_with_limits(&larger.known, &sessions));
    onceflight_sessions_free(sessions);
    larger.newer = 1;
    EXPECT(ONCEFLIGHT_E_UNSUPPORTED, onceflight_sessions_with_limits(&larger.known, &sessions));
    CHECK(sessions == NULL);
}

static void client_names_are_binary_and_limited_in_length(void)
{
    static const uint8_t longest[256] = {0};
    onceflight_sessions *sessions = new_sessions();
    onceflight_response *response = GARBAGE;
    uint64_t number = 0, empty = 0;
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, NULL, 0, NULL, 0, 0, &empty));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, longest, 1, longest, 255, 0, &number));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, longest, 2, BYTES("n"), 0, &number));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_register(sessions, longest, 255, BYTES("n"), 0, &number));
    CHECK(state_of(sessions).sessions == 4);
    EXPECT(ONCEFLIGHT_LEAD, onceflight_sessions_begin(sessions, NULL, 0, empty, 1, 0, NULL, 0, &response));
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_record(sessions, longest, 256, empty, 1, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_OK, onceflight_sessions_record(sessions, NULL, 0, empty, 1, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_REPLAYED, onceflight_sessions_peek(sessions, NULL, 0, empty, 1, &response));
    CHECK(response_is(response, 0, ""));
    onceflight_response_free(response);
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_sessions_register(sessions, longest, 256, NULL, 0, 0, &number));
    EXPECT(ONCEFLIGHT_E_TOO_LARGE, onceflight_sessions_register(sessions, NULL, 0, longest, 256, 0, &number));
    EXPECT(ONCEFLIGHT_E_MALFORMED, onceflight_sessions_begin(sessions, longest, 256, 1, 1, 0, NULL, 0, &response));
    CHECK(number == 0 && response == NULL);
    /* An impossible length is rejected before any byte is read. */
    EXPECT(ONCEFLIGHT_E_EXPIRED, onceflight_sessions_peek(sessions, longest, SIZE_MAX / 2, 1, 1, &response));
    EXPECT(ONCEFLIGHT_E_EXPIRED, onceflight_sessions_keep_alive(sessions, longest, SIZE_MAX / 2, 1, 0));
    EXPECT(ONCEFLIGHT_E_EXPIRED, onceflight_sessions_unregister(sessions, longest, SIZE_MAX / 2));
    onceflight_sessions_free(sessions);
}

static void null_is_rejected(void)
{
    onceflight_sessions *sessions = new_sessions();
    const onceflight_session_limits limits = ONCEFLIGHT_SESSION_LIMITS_INIT;
    onceflight_session_stats stats = {sizeof stats, 7, 7, 7};
    onceflight_sessions *made = (onceflight_sessions *)(void *)&check_failures;
    onceflight_response *response = GARBAGE;
    uint64_t number = 77;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_new(1, 1, 1, NULL));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_with_limits(&limits, NULL));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_with_limits(NULL, &made));
    CHECK(made == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_restore(BYTES("x"), NULL));

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_register(NULL, BYTES("a"), BYTES("n"), 0, &number));
    CHECK(number == 0);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_register(sessions, NULL, 1, BYTES("n"), 0, &number));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_register(sessions, BYTES("a"), NULL, 1, 0, &number));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_register(sessions, BYTES("a"), BYTES("n"), 0, NULL));

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_begin(NULL, BYTES("a"), 0, 1, 0, NULL, 0, &response));
    CHECK(response == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_begin(sessions, NULL, 1, 0, 1, 0, NULL, 0, &response));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_begin(sessions, BYTES("a"), 0, 1, 0, NULL, 0, NULL));
    CHECK(state_of(sessions).sessions == 0);

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_record(NULL, BYTES("a"), 0, 1, 0, NULL, 0));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_record(sessions, NULL, 1, 0, 1, 0, NULL, 0));

    response = GARBAGE;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_peek(NULL, BYTES("a"), 0, 1, &response));
    CHECK(response == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_peek(sessions, NULL, 1, 0, 1, &response));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_peek(sessions, BYTES("a"), 0, 1, NULL));

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_keep_alive(NULL, BYTES("a"), 0, 0));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_keep_alive(sessions, NULL, 1, 0, 0));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_unregister(NULL, BYTES("a")));
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_unregister(sessions, NULL, 1));

    number = 77;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_expire(NULL, 0, &number));
    CHECK(number == 0);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_expire(sessions, 0, NULL));

    response = GARBAGE;
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_snapshot(NULL, &response));
    CHECK(response == NULL);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_snapshot(sessions, NULL));

    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_stats(NULL, &stats));
    CHECK(stats.sessions == 0 && stats.response_bytes == 0 && stats.now_ms == 0);
    EXPECT(ONCEFLIGHT_E_NULL, onceflight_sessions_stats(sessions, NULL));
    stats.struct_size = 1;
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_stats(sessions, &stats));
    onceflight_sessions_free(NULL);
    onceflight_sessions_free(sessions);
}

static void last_error_names_the_cause(void)
{
    char detail[256];
    size_t size = sizeof detail;
    onceflight_sessions *sessions = NULL;
    EXPECT(ONCEFLIGHT_E_INVALID, onceflight_sessions_new(10, 65, 1, &sessions));
    EXPECT(ONCEFLIGHT_OK, onceflight_last_error(detail, &size));
    CHECK(strstr(detail, "window of 65") != NULL);
}

/* One thread applies a log while the others peek and take snapshots. */
#define ENTRIES 2000
#define READERS 3

typedef struct {
    pthread_t thread;
    onceflight_sessions *sessions;
    uint64_t incarnation, looks, snapshots, wrong;
} reader;

static int log_over;

static void *read_during_apply(void *argument)
{
    reader *self = (reader *)argument;
    while (!__atomic_load_n(&log_over, __ATOMIC_ACQUIRE)) {
        onceflight_response *response = NULL;
        onceflight_sessions *copy = NULL;
        int32_t code = onceflight_sessions_peek(self->sessions, BYTES("a"), self->incarnation, 1, &response);
        self->looks++;
        self->wrong += code != ONCEFLIGHT_REPLAYED || !response_is(response, 1, "first");
        onceflight_response_free(response);
        code = onceflight_sessions_snapshot(self->sessions, &response);
        if (code == ONCEFLIGHT_OK) {
            self->wrong += onceflight_sessions_restore(onceflight_response_data(response),
                                                       onceflight_response_len(response), &copy) != ONCEFLIGHT_OK;
            onceflight_sessions_free(copy);
            onceflight_response_free(response);
        } else {
            self->wrong += code != ONCEFLIGHT_E_INVALID; /* An entry is open. */
        }
        __atomic_add_fetch(&self->snapshots, code == ONCEFLIGHT_OK, __ATOMIC_RELEASE);
    }
    return NULL;
}

static void peek_and_snapshot_are_safe_during_apply(void)
{
    onceflight_sessions *sessions = new_sessions();
    reader readers[READERS];
    uint64_t a = registered(sessions, "a"), b = registered(sessions, "b"), seq = 1;
    int i;
    EXPECT(ONCEFLIGHT_LEAD, begin(sessions, "a", a, 1));
    EXPECT(ONCEFLIGHT_OK, record(sessions, "a", a, 1, 1, "first"));
    for (i = 0; i < READERS; i++) {
        memset(&readers[i], 0, sizeof readers[i]);
        readers[i].sessions = sessions;
        readers[i].incarnation = a;
        REQUIRE(pthread_create(&readers[i].thread, NULL, read_during_apply, &readers[i]) == 0);
    }
    for (i = 0; i < READERS;) {
        EXPECT(ONCEFLIGHT_LEAD, outcome_of(sessions, "b", b, seq, seq, NO_DIGEST, 0));
        EXPECT(ONCEFLIGHT_OK, record(sessions, "b", b, seq, 0, "x"));
        seq++;
        if (seq > ENTRIES) {
            /* This thread yields while no entry is open. With fixed time slices, as under Valgrind, it could
             * otherwise always be preempted inside an entry, and no snapshot would succeed. */
            sched_yield();
            while (i < READERS && __atomic_load_n(&readers[i].snapshots, __ATOMIC_ACQUIRE) > 0)
                i++;
        }
    }
    __atomic_store_n(&log_over, 1, __ATOMIC_RELEASE);
    for (i = 0; i < READERS; i++) {
        REQUIRE(pthread_join(readers[i].thread, NULL) == 0);
        CHECK(readers[i].looks > 0 && readers[i].wrong == 0);
    }
    onceflight_sessions_free(sessions);
}

int main(void)
{
    RUN(replicas_and_restored_tables_agree);
    RUN(invalid_snapshot_is_rejected);
    RUN(save_returns_changed_rows);
    RUN(rows_are_independent_handles);
    RUN(out_of_range_limits_are_rejected);
    RUN(client_names_are_binary_and_limited_in_length);
    RUN(null_is_rejected);
    RUN(last_error_names_the_cause);
    RUN(peek_and_snapshot_are_safe_during_apply);
    return check_done("sessions_handle");
}
