/* onceflight: makes identical requests run once.
 *
 * Generated from src/ffi by cbindgen: `make header`. Don't edit.
 *
 * For each key one caller, the leader, does the work and then settles its lead. The others, the followers, get its response.
 *
 * Functions return int32_t: 0 is ONCEFLIGHT_OK, a positive number is an outcome, and a negative one is an error. The same
 * thread gets the detail of its error by onceflight_last_error. Unless a function says otherwise:
 *  - You may call it from any thread, from the creation of the handle until it is freed.
 *  - You may not call it from a signal handler: none of these functions is safe there.
 *  - Pointers have to be valid during the call, and none is kept. A NULL one is ONCEFLIGHT_E_NULL, except that of 0 bytes.
 *  - Out-parameters are first set to 0 or NULL. Then only those of the outcome are filled in.
 *  - Times are in milliseconds, and sizes in bytes.
 *  - You may free handles in any order. Freeing NULL does nothing.
 *  - In the child of a fork, tables, queues and sessions of the parent return ONCEFLIGHT_E_FORKED: make new ones.
 * The library has threads of its own, so it stays loaded after a dlclose. */

#ifndef ONCEFLIGHT_H
#define ONCEFLIGHT_H

#include <stddef.h>
#include <stdint.h>

/* The initial values of structs. */
#define ONCEFLIGHT_REQUEST_INIT \
    { sizeof(onceflight_request), NULL, 0, NULL, 0, ONCEFLIGHT_FOREVER, ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, 0, NULL, \
      ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT }
#define ONCEFLIGHT_EVENT_INIT { sizeof(onceflight_event), 0, 0, 0, NULL }
#define ONCEFLIGHT_STATS_INIT { sizeof(onceflight_stats), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 }
#define ONCEFLIGHT_LEAD_INFO_INIT { sizeof(onceflight_lead_info), 0, 0, NULL }
#define ONCEFLIGHT_SESSION_LIMITS_INIT \
    { sizeof(onceflight_session_limits), ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, \
      ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, 0 }
#define ONCEFLIGHT_SESSION_STATS_INIT { sizeof(onceflight_session_stats), 0, 0, 0 }
#define ONCEFLIGHT_HTTP_OPTIONS_INIT \
    { sizeof(onceflight_http_options), NULL, NULL, NULL, NULL, ONCEFLIGHT_DEFAULT, ONCEFLIGHT_DEFAULT, 0, 0, 0, NULL, NULL, 0, 0, \
      NULL, NULL, 0 }
#define ONCEFLIGHT_HTTP_REQUEST_INIT \
    { sizeof(onceflight_http_request), NULL, NULL, 0, NULL, 0, NULL, 0, NULL, 0, NULL, 0, NULL, 0, 0, \
      NULL, 0, NULL, NULL, 0, NULL, 0, NULL, 0, 0, NULL, 0, NULL, 0, 0, 0 }
#define ONCEFLIGHT_HTTP_ANSWER_INIT { sizeof(onceflight_http_answer), 0, 0, NULL, 0, NULL, 0, NULL, 0, 0 }
#define ONCEFLIGHT_HTTP_DEFAULTS_INIT { sizeof(onceflight_http_defaults), 0, 0, 0, 0 }
#define ONCEFLIGHT_HTTP_VERDICT_INIT { sizeof(onceflight_http_verdict), 0, NULL, 0, 0, { 0 } }
#define ONCEFLIGHT_HTTP_NAME_INIT \
    { sizeof(onceflight_http_name), 0, 0, 0, { 0 }, { 0 }, { 0 }, 0, { 0 }, 0, 0, { { 0 } }, { 0 }, 0, { 0 }, 0, { 0 }, \
      0, { 0 } }

// The call succeeded.
#define ONCEFLIGHT_OK 0

// This caller leads: do the work, then settle *lead.
#define ONCEFLIGHT_LEAD 1

// Another caller did the work: *response is its response.
#define ONCEFLIGHT_SHARED 2

// The work was done earlier: *response was kept by the table or its store.
#define ONCEFLIGHT_REPLAYED 3

// The outcome will arrive on the queue.
#define ONCEFLIGHT_PENDING 4

// The leader declined to share its response: do the work yourself. There is nothing to settle.
#define ONCEFLIGHT_BYPASS 5

// The HTTP request is refused: *response is the answer.
#define ONCEFLIGHT_REFUSED 6

// A pointer is NULL that must not be.
#define ONCEFLIGHT_E_NULL -1

// An argument can't be used. The detail says why.
#define ONCEFLIGHT_E_INVALID -2

// A bug in onceflight. The call did nothing, or only a part of its work.
#define ONCEFLIGHT_E_PANIC -3

// The time was up before there was an outcome. The leader goes on working.
#define ONCEFLIGHT_E_TIMEOUT -4

// This lead was settled before, or another leader has taken over. Nothing was changed.
#define ONCEFLIGHT_E_STALE -5

// The leader cancelled, and the table's on_cancel is ONCEFLIGHT_FAIL_ALL.
#define ONCEFLIGHT_E_CANCELLED -6

// The key is in use with another fingerprint.
#define ONCEFLIGHT_E_MISMATCH -7

// The wait would never end: this thread leads what it would wait for.
#define ONCEFLIGHT_E_WOULD_DEADLOCK -8

// A limit is reached: of keys in flight, or of followers.
#define ONCEFLIGHT_E_OVERLOADED -9

// The key or the response is longer than the table allows.
#define ONCEFLIGHT_E_TOO_LARGE -10

// The table or the queue is closed.
#define ONCEFLIGHT_E_CLOSED -11

// The parent process made this object before the fork.
#define ONCEFLIGHT_E_FORKED -12

// The store failed, or can't be reached. A begin that returns this has given no lead.
#define ONCEFLIGHT_E_STORE -13

// An earlier attempt may have taken effect, and the table has at_most_once (or ONCEFLIGHT_HOLD).
#define ONCEFLIGHT_E_UNKNOWN -14

// The buffer is too small. *size is the size that is needed.
#define ONCEFLIGHT_E_BUFFER -15

// This build of the library lacks that store or feature.
#define ONCEFLIGHT_E_UNSUPPORTED -16

// The work was done, and its response wasn't kept.
#define ONCEFLIGHT_E_NOT_KEPT -17

// The session has expired, or never existed.
#define ONCEFLIGHT_E_EXPIRED -20

// The client has registered again, and has a later incarnation.
#define ONCEFLIGHT_E_FENCED -21

// The sequence number is below the window: the client has acknowledged it.
#define ONCEFLIGHT_E_SEQ_STALE -22

// The sequence number is beyond the window: the client has to acknowledge earlier responses first.
#define ONCEFLIGHT_E_WINDOW_FULL -23

// The sequence number is in use with another payload.
#define ONCEFLIGHT_E_CONFLICT -24

// The request contradicts itself.
#define ONCEFLIGHT_E_MALFORMED -25

// The snapshot is corrupt, or of a version that this library doesn't know.
#define ONCEFLIGHT_E_FORMAT -26

// The version of this header.
#define ONCEFLIGHT_VERSION_MAJOR 0

// See ONCEFLIGHT_VERSION_MAJOR.
#define ONCEFLIGHT_VERSION_MINOR 1

// See ONCEFLIGHT_VERSION_MAJOR.
#define ONCEFLIGHT_VERSION_PATCH 0

// No limit in time.
#define ONCEFLIGHT_FOREVER UINT64_MAX

// Leaves a value to its default: for a request that of its table, for a table that of the library.
#define ONCEFLIGHT_DEFAULT (UINT64_MAX - 1)

// on_cancel: the first follower in line leads. This is the default.
#define ONCEFLIGHT_PROMOTE 0

// on_cancel: all followers get ONCEFLIGHT_E_CANCELLED.
#define ONCEFLIGHT_FAIL_ALL 1

// on_lease_expired: the first follower in line leads, or else the next caller. This is the default.
#define ONCEFLIGHT_TAKE_OVER 0

// on_lease_expired: nobody leads, and all callers get ONCEFLIGHT_E_UNKNOWN.
#define ONCEFLIGHT_HOLD 1

// The thread that begins will also settle the lead. Then the library finds waits that would never end.
#define ONCEFLIGHT_SAME_THREAD 1

// This caller may lead although an earlier attempt may have taken effect.
#define ONCEFLIGHT_RECOVER 2

// Has no effect. Programs that set it keep working.
#define ONCEFLIGHT_IN_TURN 4

// After three consecutive refreshes of a stale response have failed, this caller receives the
// stale response instead of the lead, for a period that grows from 1 to 30 seconds. Only in-memory
// tables support this flag; others ignore it.
#define ONCEFLIGHT_BACK_OFF 8

// The usual rule: the method decides whether a request needs a key, and the status decides whether a
// response is kept.
#define ONCEFLIGHT_HTTP_USUAL 0

// A key is ignored.
#define ONCEFLIGHT_HTTP_OFF 1

// A key is used if there is one.
#define ONCEFLIGHT_HTTP_OPTIONAL 2

// A request without a key is refused.
#define ONCEFLIGHT_HTTP_REQUIRED 3

// The request was executed. Its response is kept and replayed.
#define ONCEFLIGHT_HTTP_KEEP 4

// The request wasn't executed. Its key is free again.
#define ONCEFLIGHT_HTTP_NOTHING_HAPPENED 5

// The request may have been executed. The next attempt leads, or nobody does, by the table's
// on_lease_expired.
#define ONCEFLIGHT_HTTP_MAY_HAVE_HAPPENED 6

// For onceflight_http_defaults_of: a middleware before any application.
#define ONCEFLIGHT_HTTP_MIDDLEWARE 0

// For onceflight_http_defaults_of: a view that keeps its records in the application's database.
#define ONCEFLIGHT_HTTP_VIEW 1

// For onceflight_http_defaults_of: such a view in a server where a request that waits holds one of a few workers.
#define ONCEFLIGHT_HTTP_VIEW_IN_WORKER 2

// A sign: the view has rendered a form with its errors.
#define ONCEFLIGHT_HTTP_SHOWS_ERRORS 1

// A sign: the view has left the customer a message of an error, and none of a success.
#define ONCEFLIGHT_HTTP_TELLS_OF_AN_ERROR 2

// A sign: the view has written to the database, and not undone it.
#define ONCEFLIGHT_HTTP_HAS_WRITTEN 4

// A sign: the view has raised an exception, or its transaction can't commit.
#define ONCEFLIGHT_HTTP_HAS_FAILED 8

// A sign: the view changes nothing but the database that has the records, so a rollback undoes it.
#define ONCEFLIGHT_HTTP_ONLY_DATABASE 16

// A sign: this server repeats nothing that may have happened.
#define ONCEFLIGHT_HTTP_AT_MOST_ONCE 32

// A sign: the body is still to come. For onceflight_http_judge_answer, before the head of a stream is sent.
#define ONCEFLIGHT_HTTP_HAS_BEGUN 64

// A sign: the body broke off, or the server has stopped reading it.
#define ONCEFLIGHT_HTTP_BROKE_OFF 128

// For onceflight_http_refuse: the body ended too early.
#define ONCEFLIGHT_HTTP_INCOMPLETE 400

// For onceflight_http_refuse: a request with this unique key was executed, perhaps for another caller.
#define ONCEFLIGHT_HTTP_CARRIED_OUT 409

// For onceflight_http_refuse: the server doesn't know where the body ends.
#define ONCEFLIGHT_HTTP_LENGTH_REQUIRED 411

// For onceflight_http_refuse: the execution has failed without a response, and nothing happened.
#define ONCEFLIGHT_HTTP_NOT_EXECUTED 503

// For onceflight_http_refuse: the execution has failed without a response, and may have had an effect.
#define ONCEFLIGHT_HTTP_NO_RESPONSE 500

// The incarnation of a client that waits for each reply, and counts its requests upwards from any number. A
// number above all earlier ones of its session is executed. Any other number is a retry: it gets its own
// response or, if that is gone, the latest one. With a digest it gets its own or ONCEFLIGHT_E_CONFLICT: give one if
// the numbers come from a clock, which may go back. A client without a session gets one. A client that starts again
// from 1 has to register first.
#define ONCEFLIGHT_SEQUENTIAL UINT64_MAX

// The type of SQL's NULL.
#define ONCEFLIGHT_SQL_NULL 0

// The type of an integer. True is 1, and false is 0.
#define ONCEFLIGHT_SQL_INTEGER 1

// The type of bytes. A text counts as its bytes.
#define ONCEFLIGHT_SQL_BYTES 2

// Many requests that are claimed and completed together. One thread at a time may use it.
typedef struct onceflight_batch onceflight_batch;

// The rules for Idempotency-Key, with a server's choices. docs/http.md explains them. Thread-safe; works in
// the child of a fork, too.
typedef struct onceflight_http onceflight_http;

// The options of a table. One thread at a time may use them. Free them once the table is made.
typedef struct onceflight_options onceflight_options;

// Receives the outcomes of calls that don't block, from any number of tables. You may call its functions
// from any thread. Only onceflight_queue_free has to wait until all other calls have returned or are
// blocked.
typedef struct onceflight_queue onceflight_queue;

// The status and the bytes that a leader completed with. They never change. All holders share one copy, and
// each of them frees its own hold. A response outlives its table and its queue. Thread-safe.
typedef struct onceflight_response onceflight_response;

// The rows that onceflight_sessions_save has made. They never change, and outlive their table. Thread-safe.
typedef struct onceflight_rows onceflight_rows;

// The sessions of a replicated state machine: which requests were executed, and with which responses. They
// are a part of the state machine. Each replica applies the same log to its own table, and so has the same
// answers and the same snapshot. The table reads no clock, draws no random numbers and does no I/O. now_ms
// comes from the log, where the leader has put it. If it goes back, the table's time stands still.
//
// client and nonce are any bytes, 255 at most. You may call all functions from any thread, and
// onceflight_sessions_free last. In the child of a fork, the inherited table returns ONCEFLIGHT_E_FORKED.
typedef struct onceflight_sessions onceflight_sessions;

// Steps say which query comes next, and what its rows mean. You run the queries on your own connection, so the
// record of a key and your rows commit together. The library does no I/O for them. One thread at a time may use
// them.
typedef struct onceflight_steps onceflight_steps;

// A table of keys and responses. You may call its functions from any thread. Only onceflight_table_free has
// to wait until all other calls have returned or are blocked. In the child of a fork, the inherited table
// returns ONCEFLIGHT_E_FORKED.
typedef struct onceflight_table onceflight_table;

// Names a lead in the calls that settle it. Never 0. A call with a lead that is over returns ONCEFLIGHT_E_STALE. Other systems get
// the fence: see onceflight_lead_details.
typedef uint64_t onceflight_lead;

// An outcome that has arrived on a queue; start from ONCEFLIGHT_EVENT_INIT.
typedef struct onceflight_event {
    // sizeof(onceflight_event).
    size_t struct_size;
    // The tag that the call was given.
    uint64_t tag;
    // What the call would have returned if it had waited.
    int32_t outcome;
    // The lead, if the outcome is ONCEFLIGHT_LEAD; else 0.
    onceflight_lead lead;
    // The response, to be freed, if the outcome is ONCEFLIGHT_SHARED or ONCEFLIGHT_REPLAYED; else NULL.
    struct onceflight_response *response;
} onceflight_event;

// What the record of an HTTP request is called; start from ONCEFLIGHT_HTTP_NAME_INIT.
typedef struct onceflight_http_name {
    // sizeof(onceflight_http_name).
    size_t struct_size;
    // The length of key, in bytes.
    size_t key_len;
    // 1: two callers have sent the same key and payload, and each request is executed. Usually this is one
    // caller whose credentials have changed: log a warning.
    uint32_t is_from_another;
    // 1: if a begin with fingerprint returns ONCEFLIGHT_E_MISMATCH, begin again with earlier_fingerprint. An
    // earlier version may have stored that one. A begin with http_name does so by itself.
    uint32_t has_earlier;
    // What identifies the payload.
    uint8_t fingerprint[16];
    // See has_earlier.
    uint8_t earlier_fingerprint[16];
    // 32 hexadecimal digits for the caller, the method and the path, and then the client's key without quotes.
    // Programs that don't set http_name in their onceflight_request begin with it.
    uint8_t key[288];
    // The length of name, in bytes.
    size_t name_len;
    // The record's name, as onceflight inspect and evict take it: the digits, the client's key, and the host. See also operation.
    uint8_t name[544];
    // 1: it is the name of release 0.1. For the library.
    uint32_t is_old;
    // How many of former_scopes there are.
    uint32_t former_count;
    // What release 0.1 may have written in place of those digits. For the library.
    uint8_t former_scopes[2][16];
    // What its first builds may have stored in place of fingerprint. For the library.
    uint8_t first_fingerprint[16];
    // The length of operation, in bytes. 0: the key belongs to its caller.
    size_t operation_len;
    // If the key is unique: the record's name, which has no caller in it.
    uint8_t operation[544];
    // The length of marked_fingerprint, in bytes.
    size_t marked_len;
    // If the key is unique: fingerprint, and who may read the response. For the library.
    uint8_t marked_fingerprint[40];
    // The length of note, in bytes.
    size_t note_len;
    // The host, the path and a verified user, for onceflight_undecided after a crash. For the library.
    uint8_t note[768];
} onceflight_http_name;

// A request to begin; start from ONCEFLIGHT_REQUEST_INIT. The library reads it only during the call.
typedef struct onceflight_request {
    // sizeof(onceflight_request).
    size_t struct_size;
    // Requests with the same key are the same request. May be NULL if key_len is 0.
    const uint8_t *key;
    // In bytes.
    size_t key_len;
    // Tells payloads apart: a key that is in use with another one is ONCEFLIGHT_E_MISMATCH. NULL: there is
    // none.
    const uint8_t *fingerprint;
    // In bytes.
    size_t fingerprint_len;
    // How long to wait. 0: not at all. ONCEFLIGHT_FOREVER: as long as it takes.
    uint64_t timeout_ms;
    // The lease, if this caller leads. ONCEFLIGHT_DEFAULT: the table's.
    uint64_t lease_ms;
    // How long the response is kept, if this caller leads. ONCEFLIGHT_DEFAULT: the table's.
    uint64_t ttl_ms;
    // ONCEFLIGHT_SAME_THREAD | ONCEFLIGHT_RECOVER | ONCEFLIGHT_IN_TURN.
    uint32_t flags;
    // What onceflight_http_identify has written, in place of key and fingerprint. NULL: it is no HTTP request.
    const struct onceflight_http_name *http_name;
    // See onceflight_options_set_stale_for_ms. ONCEFLIGHT_DEFAULT: the table's.
    uint64_t stale_for_ms;
    // See onceflight_options_set_renew_before_ms. ONCEFLIGHT_DEFAULT: the table's.
    uint64_t renew_before_ms;
} onceflight_request;

// What onceflight_lead_details tells of a lead; start from ONCEFLIGHT_LEAD_INFO_INIT.
typedef struct onceflight_lead_info {
    // sizeof(onceflight_lead_info).
    size_t struct_size;
    // Grows with every leader of a key, so another system can refuse a leader that is late. Ask before the work
    // begins: in memory, a leader gets 1 once another may have taken over.
    uint64_t fence;
    // 1 for the first leader of a flight, and one more for each that takes over.
    uint32_t attempt;
    // What an earlier leader left by onceflight_checkpoint, to be freed. NULL: nothing.
    struct onceflight_response *checkpoint;
} onceflight_lead_info;

// What a table has done since it was made; start from ONCEFLIGHT_STATS_INIT.
typedef struct onceflight_stats {
    // sizeof(onceflight_stats).
    size_t struct_size;
    // Leads given, to first leaders and to their successors.
    uint64_t leads;
    // Responses given to followers.
    uint64_t shared;
    // Responses given that were kept from earlier.
    uint64_t replayed;
    // Followers whose leader declined to share.
    uint64_t bypassed;
    // Callers whose time was up, including those with timeout 0.
    uint64_t timeouts;
    // Leads cancelled.
    uint64_t cancels;
    // Leads given because the leader before cancelled.
    uint64_t promotions;
    // Leads given because the leader before was lost or too late.
    uint64_t takeovers;
    // Calls that were refused as ONCEFLIGHT_E_STALE.
    uint64_t stale;
    // Responses dropped before their time, to make room.
    uint64_t evictions;
    // Keys that are in flight now.
    uint64_t in_flight;
    // Followers that wait now.
    uint64_t waiting;
    // Responses that are kept now.
    uint64_t completed;
    // The size of the responses that are kept now, with their keys.
    uint64_t completed_bytes;
} onceflight_stats;

// Bytes that belong to the caller.
typedef struct onceflight_slice {
    // May be NULL if len is 0.
    const uint8_t *data;
    // In bytes.
    size_t len;
} onceflight_slice;

// The choices of a server; start from ONCEFLIGHT_HTTP_OPTIONS_INIT. The library reads them only during the
// call.
typedef struct onceflight_http_options {
    // sizeof(onceflight_http_options).
    size_t struct_size;
    // 16 bytes that callers and payloads are hashed with. All processes need the same. NULL: a public value.
    const uint8_t *secret;
    // The beginning of each problem's type. NULL: "urn:onceflight:problem:".
    const char *problems;
    // A URL where clients can read about keys. NULL: there is none.
    const char *docs;
    // Names of headers that aren't kept, separated by spaces. NULL: only those that belong to the
    // connection.
    const char *strip;
    // The longest body of a request with a key, in bytes; ONCEFLIGHT_DEFAULT: 16777216.
    uint64_t max_request;
    // How long a client should wait before it tries again; ONCEFLIGHT_DEFAULT: 1000.
    uint64_t retry_after_ms;
    // The status of a successful POST or PATCH, the first time. 0: its own.
    int32_t first_status;
    // The status of a successful POST or PATCH, when it is repeated. 0: its own.
    int32_t repeated_status;
    // 1: keys without quotes are refused.
    uint32_t strict_keys;
    // Hosts that are one service, separated by spaces; "*" is any. NULL: each host is a service of its own.
    const char *aliases;
    // Parts of paths, or whole paths, that are login pages, separated by spaces. NULL: login, signin, sso and
    // the like.
    const char *login_pages;
    // 1: every answer is kept and replayed, whatever it says.
    uint32_t replay_all;
    // 1: records are named as by builds up to commit 0fa65cf. Set it while such a build serves the same store.
    uint32_t old_names;
    // The page for people who are refused something: HTML with {title}, which says what happened, {payment},
    // which says whether they have paid, and {advice}, which says what to do; also {status}, and {name}, the last
    // part of the problem's type. {form} becomes the comment "<!-- form -->". NULL: a plain page.
    const char *page;
    // Fields of forms and members of JSON that don't count in a payload, one in each line. NULL: only the usual tokens
    // of forms.
    const char *ignore_fields;
    // 1: all keys are random, so each names its operation, as a UUID of version 4 or 7 does.
    uint64_t unique_keys;
} onceflight_http_options;

// The times that docs/http.md lists; start from ONCEFLIGHT_HTTP_DEFAULTS_INIT.
typedef struct onceflight_http_defaults {
    // sizeof(onceflight_http_defaults).
    size_t struct_size;
    // How long a request waits for another one with its key.
    uint64_t wait_ms;
    // How long an answer stays.
    uint64_t keep_ms;
    // When a refused client should try again.
    uint64_t retry_after_ms;
    // How long a stream may go on after its client has left.
    uint64_t finish_within_ms;
} onceflight_http_defaults;

// An HTTP request with its body; start from ONCEFLIGHT_HTTP_REQUEST_INIT. The library reads it only during
// the call.
typedef struct onceflight_http_request {
    // sizeof(onceflight_http_request).
    size_t struct_size;
    // Such as "POST".
    const char *method;
    // The header Idempotency-Key, or X-Idempotency-Key.
    const uint8_t *key;
    // In bytes.
    size_t key_len;
    // Who calls. Only the same caller gets a kept response. Pass an identity that was verified, or the
    // header Authorization. Never pass what a client only claims.
    const uint8_t *principal;
    // In bytes.
    size_t principal_len;
    // The path, without the query.
    const uint8_t *path;
    // In bytes.
    size_t path_len;
    // The part after the question mark. NULL: there is none.
    const uint8_t *query;
    // In bytes.
    size_t query_len;
    // The header Content-Type, or an empty one: the payload is the body, and counts by what it means. NULL:
    // the payload counts by its bytes.
    const uint8_t *content_type;
    // In bytes.
    size_t content_type_len;
    // What tells payloads apart: the body, or those parts of it that matter.
    const uint8_t *payload;
    // In bytes.
    size_t payload_len;
    // The body's length, in bytes.
    size_t body_len;
    // The header X-Forwarded-Host, if there is one, or Host, or an empty one. NULL: hosts aren't told apart, and records are named as with old_names.
    const uint8_t *host;
    // In bytes.
    size_t host_len;
    // "http" or "https", as the client wrote it: X-Forwarded-Proto, if there is one. NULL: it isn't known.
    const char *scheme;
    // The header Cookie. A Set-Cookie is replayed only to the client that has the same cookies. NULL: none.
    const uint8_t *cookie;
    // In bytes.
    size_t cookie_len;
    // The header Content-Encoding. NULL: there is none.
    const uint8_t *content_encoding;
    // In bytes.
    size_t content_encoding_len;
    // Who calls, as this server has said it with builds up to commit 0fa65cf, if that differs. NULL: the principal.
    const uint8_t *former_principal;
    // In bytes.
    size_t former_principal_len;
    // 1: the path's percent-encoding was undone.
    uint32_t path_is_decoded;
    // The header Accept: where it prefers HTML, a refusal is a page for people. NULL: there is none.
    const uint8_t *accept;
    // In bytes.
    size_t accept_len;
    // The header Origin: a replay has no Access-Control- headers that were meant for another one. NULL: there is none.
    const uint8_t *origin;
    // In bytes.
    size_t origin_len;
    // 1: it has the header Onceflight-Attempt, so a onceflight proxy sent it. Then answers tell the proxy what became of
    // the key.
    uint64_t is_from_proxy;
    // 1: the server has verified the user in principal. If two verified users send the same unique key, both requests are
    // executed.
    uint64_t is_verified;
} onceflight_http_request;

// What an application has answered; start from ONCEFLIGHT_HTTP_ANSWER_INIT. The library reads it only during
// the call.
typedef struct onceflight_http_answer {
    // sizeof(onceflight_http_answer).
    size_t struct_size;
    // Three digits.
    int32_t status;
    // As for onceflight_http_settle.
    int32_t keep;
    // The header lines, as HTTP/1.1 sends them.
    const uint8_t *head;
    // In bytes.
    size_t head_len;
    // All of it.
    const uint8_t *body;
    // In bytes. SIZE_MAX: the body is too large to keep.
    size_t body_len;
    // The lines behind the body, such as grpc-status. A replay has them as headers, with onceflight-trailer- before
    // their names.
    const uint8_t *trailers;
    // In bytes.
    size_t trailers_len;
    // What the server has seen beside the answer: 0, or the signs above, joined by |.
    uint64_t signs;
} onceflight_http_answer;

// What a response says about its request; start from ONCEFLIGHT_HTTP_VERDICT_INIT.
typedef struct onceflight_http_verdict {
    // sizeof(onceflight_http_verdict).
    size_t struct_size;
    // How long the response is kept. ONCEFLIGHT_DEFAULT: as long as any other.
    uint64_t ttl_ms;
    // The status and the bytes to store, to be freed.
    struct onceflight_response *record;
    // ONCEFLIGHT_HTTP_KEEP: store the record. _NOTHING_HAPPENED: the key is free. _MAY_HAVE_HAPPENED: the lead is
    // abandoned.
    int32_t keep;
    // 1: roll back what the view has written, before you free the key.
    uint64_t undoes;
    // The header Onceflight-Keep of the first response, for a onceflight proxy in front. Empty: send none.
    char told[32];
} onceflight_http_verdict;

// The limits of a table of sessions; start from ONCEFLIGHT_SESSION_LIMITS_INIT, which has ONCEFLIGHT_DEFAULT
// for all. All replicas need the same limits. A snapshot contains them.
typedef struct onceflight_session_limits {
    // sizeof(onceflight_session_limits).
    size_t struct_size;
    // How many sessions there may be. One more, and the session whose last use is the longest ago is
    // dropped. Default: 65536.
    uint64_t max_sessions;
    // How many requests a client may have in progress, 1 to 64. Default: 16.
    uint64_t window;
    // How long a session lives without being used, by the log's time. Default: 3600000. ONCEFLIGHT_FOREVER:
    // sessions don't expire.
    uint64_t timeout_ms;
    // The longest response that is kept, 2147483648 at most. Default: 1048576.
    uint64_t max_response_len;
    // The size of all responses that one session keeps. A response that doesn't fit is treated as too long.
    // Default: 16777216.
    uint64_t max_session_bytes;
    // The size of all responses of all sessions, not below max_session_bytes. Beyond it, the sessions whose
    // last use is the longest ago are dropped. Default: 268435456.
    uint64_t max_bytes;
    // 1: a full table drops no session, whose client may still retry. It refuses new clients with
    // ONCEFLIGHT_E_OVERLOADED until a session expires or ends, and a response beyond max_bytes is treated as
    // too long.
    uint64_t refuse_when_full;
} onceflight_session_limits;

// The state of a table of sessions; start from ONCEFLIGHT_SESSION_STATS_INIT.
typedef struct onceflight_session_stats {
    // sizeof(onceflight_session_stats).
    size_t struct_size;
    // How many sessions there are.
    uint64_t sessions;
    // The size of all their responses.
    uint64_t response_bytes;
    // The log's time: the highest now_ms of all changes.
    uint64_t now_ms;
} onceflight_session_stats;

// A parameter of a query, or a result. Its pointers are valid until the next onceflight_steps_next.
typedef struct onceflight_value {
    // Without the colon.
    const char *name;
    // ONCEFLIGHT_SQL_NULL, ONCEFLIGHT_SQL_INTEGER or ONCEFLIGHT_SQL_BYTES.
    int32_t kind;
    // The integer.
    int64_t number;
    // The bytes. Never NULL.
    const uint8_t *data;
    // How many bytes there are.
    size_t len;
} onceflight_value;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Returns the text of a code. It is static: don't free it.
const char *onceflight_strerror(int32_t code);

// Returns the name of a code, such as "ONCEFLIGHT_E_STALE". It is static: don't free it.
const char *onceflight_err_name(int32_t code);

// Writes the detail of this thread's last error into buffer, with a NUL at its end. *size is the capacity of
// buffer, and then the size that is needed. If buffer is too small, nothing is written, and the result is
// ONCEFLIGHT_E_BUFFER. To ask for the size alone, pass NULL and *size = 0. A call that succeeds doesn't
// change the detail.
int32_t onceflight_last_error(char *buffer, size_t *size);

// Returns the library's version: MAJOR * 1000000 + MINOR * 1000 + PATCH.
uint32_t onceflight_version_number(void);

// Returns the library's version as text. It is static: don't free it.
const char *onceflight_version_string(void);

// Returns new options, which have their defaults. Never NULL.
struct onceflight_options *onceflight_options_new(void);

// Frees options. Tables that were made from them keep their settings.
void onceflight_options_free(struct onceflight_options *options);

// Keeps equal keys apart in a store, such as those of two tenants: in two scopes they are two keys. At most 1024 bytes, which are
// copied. By default the scope is empty.
int32_t onceflight_options_set_scope(struct onceflight_options *options,
                                     const uint8_t *scope,
                                     size_t len);

// Sets the option of that name: "lease_ms" is what onceflight_options_set_lease_ms sets. For languages in
// which each function has to be declared.
int32_t onceflight_options_set(struct onceflight_options *options, const char *name, uint64_t value);

// How long a response is kept after its completion. Default: 0, so only callers that already wait get it;
// over a store 24 hours, and with at_most_once for good.
int32_t onceflight_options_set_completed_ttl_ms(struct onceflight_options *options, uint64_t value);

// How long a leader may take before another caller may take over. Default: ONCEFLIGHT_FOREVER; over a store
// 30000.
int32_t onceflight_options_set_lease_ms(struct onceflight_options *options, uint64_t value);

// After how long a wait is logged, with its leader: see onceflight_log_next. Default: 30000. ONCEFLIGHT_FOREVER:
// never, and the table starts no thread for that.
int32_t onceflight_options_set_log_wait_after_ms(struct onceflight_options *options,
                                                 uint64_t value);

// 1: leases are renewed while the process lives, or for max_lead_ms. Default: 0; over a store 1.
int32_t onceflight_options_set_heartbeat(struct onceflight_options *options, uint64_t value);

// How long a heartbeat renews the lease of a lead that isn't settled. Default: ONCEFLIGHT_FOREVER.
int32_t onceflight_options_set_max_lead_ms(struct onceflight_options *options, uint64_t value);

// How long an ONCEFLIGHT_LEAD may stay unread on a queue before the next follower gets it. Default: 5000.
int32_t onceflight_options_set_offer_ms(struct onceflight_options *options, uint64_t value);

// How long a store may be silent, also when it is opened. A settle is retried for as long. Default:
// 5000. No effect on a table in memory.
int32_t onceflight_options_set_store_timeout_ms(struct onceflight_options *options, uint64_t value);

// How long onceflight_table_open waits for a store that is still starting. Default: as long as store_timeout_ms.
// No effect on a table in memory.
int32_t onceflight_options_set_open_timeout_ms(struct onceflight_options *options,
                                               uint64_t value);

// 1: onceflight_table_open succeeds though no server answers, and doesn't wait for one that is starting. Calls
// return ONCEFLIGHT_E_STORE until it answers. A wrong URL, or a server that refuses, is still an error. Default: 0.
int32_t onceflight_options_set_open_late(struct onceflight_options *options,
                                         uint64_t value);

// How many keys may be in flight at once. Default: 1048576.
int32_t onceflight_options_set_max_in_flight(struct onceflight_options *options, uint64_t value);

// How many followers a key may have at once. Default: 16384.
int32_t onceflight_options_set_max_waiters(struct onceflight_options *options, uint64_t value);

// How many responses are kept. To make room, one that would expire soon goes. Default: 1048576. No
// effect over a store.
int32_t onceflight_options_set_max_completed(struct onceflight_options *options, uint64_t value);

// The size of all responses that are kept, with their keys. Default: 268435456. No effect over a store.
int32_t onceflight_options_set_max_completed_bytes(struct onceflight_options *options, uint64_t value);

// The length of the longest key. Default: 65536.
int32_t onceflight_options_set_max_key_len(struct onceflight_options *options, uint64_t value);

// Limits the length of a response or a checkpoint.
//
// Default: 16 MiB with a store, and for HTTP responses. Otherwise there is no limit other than
// that of the format, which is just under 4 GiB.
int32_t onceflight_options_set_max_response_len(struct onceflight_options *options, uint64_t value);

// What the followers get when their leader cancels: ONCEFLIGHT_PROMOTE or ONCEFLIGHT_FAIL_ALL.
int32_t onceflight_options_set_on_cancel(struct onceflight_options *options, uint64_t value);

// Who leads after a leader that abandoned, or whose lease has ended: ONCEFLIGHT_TAKE_OVER or ONCEFLIGHT_HOLD.
int32_t onceflight_options_set_on_lease_expired(struct onceflight_options *options, uint64_t value);

// 1: work that may have happened is never repeated, as money wants it. After a leader was lost, callers get
// ONCEFLIGHT_E_UNKNOWN until somebody has decided: the leader completes after all, a request with
// ONCEFLIGHT_RECOVER does, or the key is evicted (in memory: forgotten). Such a key has no ttl. Over a store,
// responses are kept for good, unless completed_ttl_ms is set. This is another name for on_lease_expired with ONCEFLIGHT_HOLD.
int32_t onceflight_options_set_at_most_once(struct onceflight_options *options,
                                            uint64_t value);

// Returns the status that the leader gave. 0 for NULL.
int32_t onceflight_response_status(const struct onceflight_response *response);

// Returns the bytes. Never NULL. They are valid until this hold is freed.
const uint8_t *onceflight_response_data(const struct onceflight_response *response);

// Returns the number of bytes. 0 for NULL.
size_t onceflight_response_len(const struct onceflight_response *response);

// Returns the object that the leader settled with. It is valid until this hold is freed. NULL: the leader settled
// with bytes alone.
void *onceflight_response_object(const struct onceflight_response *response);

// Returns another hold on the same response, to be freed too. NULL for NULL.
struct onceflight_response *onceflight_response_retain(const struct onceflight_response *response);

// Frees this hold on a response.
void onceflight_response_free(struct onceflight_response *response);

// Makes a table in memory. options may be NULL, for the defaults.
int32_t onceflight_table_new(const struct onceflight_options *options, struct onceflight_table **table);

// Opens a table by URL: "memory:", "sqlite:PATH", "postgres://…", "mysql://…", "redis://…",
// "redis-cluster://H:P,H:P", "memcached://H:P,H:P" and more, which docs/stores.md lists. options may be NULL, for the defaults; a table
// over a store has others than a table in memory. ONCEFLIGHT_E_UNSUPPORTED: this build lacks that store.
// ONCEFLIGHT_E_STORE: the store can't be reached or used.
int32_t onceflight_table_open(const char *url,
                              const struct onceflight_options *options,
                              struct onceflight_table **table);

// Refuses new begins, and ends all waits with ONCEFLIGHT_E_CLOSED, also those on queues. Leads can still be
// settled. An SQLite file is closed when this returns, unless the table still leads or another table uses
// the file.
int32_t onceflight_table_close(const struct onceflight_table *table);

// Does what onceflight_table_close does. Then it waits until the library's threads have destroyed what they took out of the
// table: see onceflight_complete_object. ONCEFLIGHT_E_TIMEOUT: that takes longer. ONCEFLIGHT_E_WOULD_DEADLOCK: one of
// these threads calls this, from such a destructor.
int32_t onceflight_table_close_wait(const struct onceflight_table *table,
                                    uint64_t timeout_ms);

// Closes the table, abandons its leads, and frees it. Blocked calls return ONCEFLIGHT_E_CLOSED. An SQLite
// file is closed when this returns, unless another table uses it.
void onceflight_table_free(struct onceflight_table *table);

// Begins a request. Of all callers with the same key, one leads and does the work. The others wait for its
// response, for timeout_ms at most (0: not at all; ONCEFLIGHT_FOREVER).
//
// ONCEFLIGHT_LEAD: do the work, then settle *lead. ONCEFLIGHT_SHARED, ONCEFLIGHT_REPLAYED: read *response,
// then free it. ONCEFLIGHT_BYPASS: do the work yourself, and settle nothing.
int32_t onceflight_begin(const struct onceflight_table *table,
                         const uint8_t *key,
                         size_t key_len,
                         uint64_t timeout_ms,
                         onceflight_lead *lead,
                         struct onceflight_response **response);

// onceflight_begin with timeout 0, for languages in which each argument takes time. *event gets the lead or the response,
// and nothing else.
int32_t onceflight_begin_event(const struct onceflight_table *table,
                               const uint8_t *key,
                               size_t key_len,
                               struct onceflight_event *event);

// onceflight_begin with a fingerprint, a lease, a ttl or flags.
int32_t onceflight_begin_request(const struct onceflight_table *table,
                                 const struct onceflight_request *request,
                                 onceflight_lead *lead,
                                 struct onceflight_response **response);

// Settles a lead with a response. All followers get it, and it is kept for the ttl of the request or the
// table. The bytes are copied.
//
// ONCEFLIGHT_E_TOO_LARGE: the lead isn't settled. Complete it with fewer bytes, or call
// onceflight_complete_unkept. Over a store the latter happens by itself if you abandon or decline the lead,
// or don't settle it within a minute. ONCEFLIGHT_E_STORE: the lead isn't settled. Complete it again, or
// abandon it: then this process goes on storing the response.
int32_t onceflight_complete(const struct onceflight_table *table,
                            onceflight_lead lead,
                            int32_t status,
                            const uint8_t *data,
                            size_t len);

// onceflight_complete with a ttl of its own. 0: only the followers get the response.
int32_t onceflight_complete_for(const struct onceflight_table *table,
                                onceflight_lead lead,
                                int32_t status,
                                const uint8_t *data,
                                size_t len,
                                uint64_t ttl_ms);

// onceflight_complete that also returns how many callers of this process got the response. Over a store,
// *followers may lack callers that join during this call.
int32_t onceflight_complete_counted(const struct onceflight_table *table,
                                    onceflight_lead lead,
                                    int32_t status,
                                    const uint8_t *data,
                                    size_t len,
                                    uint64_t *followers);

// Settles the lead of an event with a response that names it: its status is INT32_MIN, and its 8 bytes are the lead as this
// machine writes it. For languages that keep the result themselves, in which each argument takes time.
int32_t onceflight_complete_event(const struct onceflight_table *table,
                                  const struct onceflight_event *event);

// Settles a lead whose response is too large, or can't be written as bytes. All other callers get
// ONCEFLIGHT_E_NOT_KEPT for as long as a response would be kept, so nobody does the work again.
int32_t onceflight_complete_unkept(const struct onceflight_table *table,
                                   onceflight_lead lead,
                                   int32_t status);

// Settles a lead after its completion has failed with ONCEFLIGHT_E_TOO_LARGE.
//
// If the table has a store or `at_most_once`, this calls onceflight_complete_unkept, so that the
// work is not repeated. Otherwise it calls onceflight_decline, so that each follower does the work
// itself.
int32_t onceflight_complete_oversized(const struct onceflight_table *table,
                                      onceflight_lead lead,
                                      int32_t status);

// Settles a lead whose work had no effect. The first follower in line leads, or all followers get
// ONCEFLIGHT_E_CANCELLED, by the table's on_cancel.
int32_t onceflight_cancel(const struct onceflight_table *table, onceflight_lead lead);

// Settles a lead whose work may have had an effect. The first follower in line leads, or else the next
// caller; or nobody does, by the table's on_lease_expired. ONCEFLIGHT_E_STORE: the lead is over, and this
// process tells the store later.
int32_t onceflight_abandon(const struct onceflight_table *table, onceflight_lead lead);

// Settles a lead whose work had no effect, with a response for the callers that wait in this process. The
// response isn't kept. Over a store, a caller that waits in another process leads. The bytes are copied.
// ONCEFLIGHT_E_TOO_LARGE: the lead isn't settled.
int32_t onceflight_cancel_with(const struct onceflight_table *table,
                               onceflight_lead lead,
                               int32_t status,
                               const uint8_t *data,
                               size_t len);

// Settles a lead whose work may have had an effect, with a response for the callers that wait in this
// process. The response isn't kept. The next caller leads, also one that waits in another process; or nobody
// does, by the table's on_lease_expired. The bytes are copied. ONCEFLIGHT_E_TOO_LARGE: the lead isn't
// settled. ONCEFLIGHT_E_STORE: as with onceflight_abandon.
int32_t onceflight_abandon_with(const struct onceflight_table *table,
                                onceflight_lead lead,
                                int32_t status,
                                const uint8_t *data,
                                size_t len);

// Settles a lead whose work has failed, and gives the followers in this process a response that
// describes the failure. The bytes are copied, and the response is not cached.
//
// An in-memory table then forgets the key, so that a retry may have another fingerprint. If the
// table has a store or `at_most_once`, the key has a checkpoint, or an earlier leader was lost,
// this is the same as onceflight_abandon_with.
int32_t onceflight_fail_with(const struct onceflight_table *table,
                             onceflight_lead lead,
                             int32_t status,
                             const uint8_t *data,
                             size_t len);

// Settles a lead whose response isn't for others. All followers get ONCEFLIGHT_BYPASS.
int32_t onceflight_decline(const struct onceflight_table *table, onceflight_lead lead);

// Completes a lead with an object instead of bytes. Other callers read it with
// onceflight_response_object.
//
// `destroy(object)` is called once, when the last reference to the response is released, unless
// `destroy` is NULL. That may happen on any thread, including one of the library's when the TTL
// expires. onceflight_table_close_wait waits for such a call, and so do `exit` and the end of
// `main`, for up to 8 seconds. The plugin that contains `destroy` stays loaded; see
// onceflight_keep_loaded.
//
// After an error, the caller still owns the object. `*followers` is as in
// onceflight_complete_counted.
//
// @retval ONCEFLIGHT_E_INVALID The table has a store.
int32_t onceflight_complete_object(const struct onceflight_table *table,
                                   onceflight_lead lead,
                                   void *object,
                                   void (*destroy)(void *object),
                                   uint64_t *followers);

// Like onceflight_complete_object, with a TTL and a weight for this object.
//
// `ttl_ms` may be ONCEFLIGHT_DEFAULT. `weight` is the number of bytes that the object counts
// towards `max_completed_bytes`. An object that outweighs the whole limit is shared with the
// followers, but not cached.
int32_t onceflight_complete_object_for(const struct onceflight_table *table,
                                       onceflight_lead lead,
                                       void *object,
                                       void (*destroy)(void *object),
                                       uint64_t ttl_ms,
                                       size_t weight,
                                       uint64_t *followers);

// onceflight_abandon_with, whose response also has an object of this process, such as the exception that the work
// threw. The object, destroy and *followers are as in onceflight_complete_object; a plugin stays loaded only if
// there were followers. After an error the object is still yours. ONCEFLIGHT_E_INVALID: the table is over a store.
int32_t onceflight_abandon_with_object(const struct onceflight_table *table,
                                       onceflight_lead lead,
                                       int32_t status,
                                       const uint8_t *data,
                                       size_t len,
                                       void *object,
                                       void (*destroy)(void *object),
                                       uint64_t *followers);

// Keeps the plugin that has this address loaded until the process ends, also after its dlclose.
// onceflight_complete_object does that, too. Call this before the begin if a constructor of another plugin may wait for
// the object: while that plugin is being loaded, the loader answers nobody else. ONCEFLIGHT_E_UNSUPPORTED: the loader can't
// keep the plugin.
int32_t onceflight_keep_loaded(const void *code);

// Returns the cached response of a key. This never waits and never takes the lead.
//
// A response within `stale_for_ms` is returned too, without being refreshed. Fingerprints are not
// compared.
//
// @retval ONCEFLIGHT_REPLAYED `*response` is the cached response. Free it.
// @retval ONCEFLIGHT_OK Nothing is cached, and `*response` is NULL. The key may be in flight.
// @retval ONCEFLIGHT_E_NOT_KEPT The work was done, but its response was too large to cache.
// @retval ONCEFLIGHT_E_UNSUPPORTED The table has a store.
int32_t onceflight_get(const struct onceflight_table *table,
                       const uint8_t *key,
                       size_t key_len,
                       struct onceflight_response **response);

// Caches a response for the table's TTL, replacing any other. The bytes are copied.
//
// If the key is in flight, its followers still receive their leader's response, but that response
// is not cached. After an error, the table is unchanged.
//
// @retval ONCEFLIGHT_E_INVALID The table caches nothing. Set `completed_ttl_ms`.
// @retval ONCEFLIGHT_E_TOO_LARGE The response exceeds `max_response_len` or `max_completed_bytes`.
// @retval ONCEFLIGHT_E_UNSUPPORTED The table has a store.
int32_t onceflight_insert(const struct onceflight_table *table,
                          const uint8_t *key,
                          size_t key_len,
                          int32_t status,
                          const uint8_t *data,
                          size_t len);

// Like onceflight_insert, but caches an object.
//
// `object`, `destroy` and `weight` are as in onceflight_complete_object_for. After an error, the
// caller still owns the object.
int32_t onceflight_insert_object(const struct onceflight_table *table,
                                 const uint8_t *key,
                                 size_t key_len,
                                 void *object,
                                 void (*destroy)(void *object),
                                 size_t weight);

// Forgets every key, as onceflight_forget does, including keys that `at_most_once` has blocked.
//
// The operation is atomic for each key, but not for the table as a whole.
//
// @retval ONCEFLIGHT_E_UNSUPPORTED The table has a store. Use onceflight_evict_scope.
int32_t onceflight_clear(const struct onceflight_table *table);

// Returns the fence, the attempt and the checkpoint of a lead that isn't settled.
int32_t onceflight_lead_details(const struct onceflight_table *table,
                                onceflight_lead lead,
                                struct onceflight_lead_info *info);

// Returns how many callers of this process wait for the outcome of a lead. 0 if the lead is over, and for
// NULL.
uint64_t onceflight_followers(const struct onceflight_table *table, onceflight_lead lead);

// Renews a lease, so that it ends lease_ms from now. ONCEFLIGHT_DEFAULT: the length that it had at first.
int32_t onceflight_renew(const struct onceflight_table *table, onceflight_lead lead, uint64_t lease_ms);

// Stores bytes for the next leader, should this one be lost. They replace earlier ones, and are copied.
int32_t onceflight_checkpoint(const struct onceflight_table *table,
                              onceflight_lead lead,
                              const uint8_t *data,
                              size_t len);

// Says what went wrong, as UTF-8 text. It is stored when the lead is settled, in whatever way. The next
// attempt gets it by onceflight_last_failure, and operators by onceflight inspect. The first 4096 bytes are
// kept. A table in memory keeps it only if the lead is abandoned.
int32_t onceflight_set_failure(const struct onceflight_table *table,
                               onceflight_lead lead,
                               const uint8_t *text,
                               size_t len);

// Returns what the last attempt said by onceflight_set_failure. *text is a response with the text as its
// bytes, to be freed; or NULL. Over a store this call asks the store.
int32_t onceflight_last_failure(const struct onceflight_table *table,
                                onceflight_lead lead,
                                struct onceflight_response **text);

// Returns 1 if the table's store has a record of a key, in whatever state, and else 0. It takes less time
// than a begin. 0 for a table in memory.
int32_t onceflight_stored(const struct onceflight_table *table, const uint8_t *key, size_t key_len);

// Drops a response that is kept. If the key is in flight, its followers still get the outcome, but it isn't kept.
// In memory the next caller leads at once; over a store it waits for the leader first. If there is nothing to drop,
// the result is ONCEFLIGHT_OK too.
int32_t onceflight_forget(const struct onceflight_table *table,
                          const uint8_t *key,
                          size_t key_len);

// onceflight_forget that drops only this response. If the key is in flight, or has a newer response, nothing
// changes. So two callers that find the same response useless can't drop what a third one has begun.
// ONCEFLIGHT_E_UNSUPPORTED: the table is over a store.
int32_t onceflight_forget_response(const struct onceflight_table *table,
                                   const uint8_t *key,
                                   size_t key_len,
                                   const struct onceflight_response *response);

// How long after its ttl a response is stale. The first caller that finds it so leads, and renews it. All
// others get it at once, as ONCEFLIGHT_REPLAYED. If that lead ends without a response to keep, the old one
// stays. A response with a ttl of 0 is never kept. Default: 0. A table with at_most_once refuses it.
int32_t onceflight_options_set_stale_for_ms(struct onceflight_options *options, uint64_t value);

// How long before the end of its ttl a response is stale: see onceflight_options_set_stale_for_ms. Default: 0.
int32_t onceflight_options_set_renew_before_ms(struct onceflight_options *options,
                                               uint64_t value);

// Returns the stale response that a lead renews, to be freed; or NULL. So the leader, too, can answer at once,
// and leave the lead to another thread. It never blocks.
int32_t onceflight_stale(const struct onceflight_table *table,
                         onceflight_lead lead,
                         struct onceflight_response **response);

// Returns counters since the table was made, and its state now. Over a store they are those of this process.
// completed, completed_bytes and evictions are 0 there, because the store keeps the responses.
int32_t onceflight_table_stats(const struct onceflight_table *table, struct onceflight_stats *stats);

// Does nothing. Programs that call it after a begin with ONCEFLIGHT_IN_TURN keep working.
void onceflight_turn_done(void);

// Makes a queue.
int32_t onceflight_queue_new(struct onceflight_queue **queue);

// Makes a queue for threads alone: it has no file descriptor, so there can be as many as threads.
int32_t onceflight_queue_new_blocking(struct onceflight_queue **queue);

// Returns a file descriptor that is readable while an event waits: for poll, epoll, libuv and the like. If
// your event loop reads from it, call onceflight_queue_next afterwards until that returns
// ONCEFLIGHT_E_TIMEOUT. Don't close it: onceflight_queue_free does. -1 for NULL, and for a queue without one.
int onceflight_queue_fd(const struct onceflight_queue *queue);

// Takes the next event, and waits for it for timeout_ms at most (0: not at all; ONCEFLIGHT_FOREVER).
// ONCEFLIGHT_OK: *event is filled in. If its outcome is an error, onceflight_last_error has the detail.
// ONCEFLIGHT_E_TIMEOUT: no event came.
int32_t onceflight_queue_next(const struct onceflight_queue *queue,
                              uint64_t timeout_ms,
                              struct onceflight_event *event);

// Ends the waits with that tag: no event with it will come. ONCEFLIGHT_E_INVALID: there is no such wait,
// maybe because its event was taken already.
int32_t onceflight_queue_leave(const struct onceflight_queue *queue, uint64_t tag);

// Ends the queue's waits, frees its unread responses, passes its unread leads on to the next followers, and
// frees the queue. Blocked calls of onceflight_queue_next return ONCEFLIGHT_E_CLOSED.
void onceflight_queue_free(struct onceflight_queue *queue);

// onceflight_begin_request that never blocks. ONCEFLIGHT_PENDING: the outcome will arrive on the queue, as
// an event with that tag. If timeout_ms passes while somebody else leads, the event's outcome is
// ONCEFLIGHT_E_TIMEOUT. A store that is slow to answer may take up to two seconds more.
//
// An ONCEFLIGHT_LEAD that arrives is an offer: it passes on to the next follower if it isn't read for the
// table's offer_ms, or if the queue is freed. Over a store the result is always ONCEFLIGHT_PENDING or an
// error, since this thread doesn't ask the store.
int32_t onceflight_begin_async(const struct onceflight_table *table,
                               const struct onceflight_request *request,
                               const struct onceflight_queue *queue,
                               uint64_t tag,
                               onceflight_lead *lead,
                               struct onceflight_response **response);

// onceflight_begin_async without a struct: for a key, with the table's lease and ttl.
int32_t onceflight_begin_queued(const struct onceflight_table *table,
                                const uint8_t *key,
                                size_t key_len,
                                uint64_t timeout_ms,
                                const struct onceflight_queue *queue,
                                uint64_t tag,
                                onceflight_lead *lead,
                                struct onceflight_response **response);

// onceflight_queue_next without a struct. Each of the last four parameters may be NULL. Without response, the response
// is freed. Pass lead if any caller began on this queue. Otherwise nobody can settle a lead that arrives, and others
// wait until its lease ends, which is never by default.
int32_t onceflight_queue_take(const struct onceflight_queue *queue,
                              uint64_t timeout_ms,
                              uint64_t *tag,
                              int32_t *outcome,
                              onceflight_lead *lead,
                              struct onceflight_response **response);

// onceflight_complete_for that never blocks. ttl_ms may be ONCEFLIGHT_DEFAULT. ONCEFLIGHT_OK: the lead is
// settled, and no event comes; in memory it is always so. ONCEFLIGHT_PENDING: a thread of the table tells
// the store, and an event with that tag will say how that went. The response isn't lost if you free the
// table or the queue first. If you leave the queue, only the event is dropped.
int32_t onceflight_complete_async(const struct onceflight_table *table,
                                  onceflight_lead lead,
                                  int32_t status,
                                  const uint8_t *data,
                                  size_t len,
                                  uint64_t ttl_ms,
                                  const struct onceflight_queue *queue,
                                  uint64_t tag);

// onceflight_complete_unkept that never blocks; see onceflight_complete_async.
int32_t onceflight_complete_unkept_async(const struct onceflight_table *table,
                                         onceflight_lead lead,
                                         int32_t status,
                                         const struct onceflight_queue *queue,
                                         uint64_t tag);

// onceflight_cancel that never blocks; see onceflight_complete_async.
int32_t onceflight_cancel_async(const struct onceflight_table *table,
                                onceflight_lead lead,
                                const struct onceflight_queue *queue,
                                uint64_t tag);

// onceflight_abandon that never blocks; see onceflight_complete_async.
int32_t onceflight_abandon_async(const struct onceflight_table *table,
                                 onceflight_lead lead,
                                 const struct onceflight_queue *queue,
                                 uint64_t tag);

// Makes a batch of count requests. Then call onceflight_batch_next, do the work for the requests that it names, and call
// onceflight_batch_complete, until next returns ONCEFLIGHT_OK. Requests with the same key and fingerprint count as one.
int32_t onceflight_batch_new(const struct onceflight_table *table,
                             const struct onceflight_request *requests,
                             size_t count,
                             struct onceflight_batch **batch);

// Goes on until there is work, or all requests have an outcome. It waits for other callers for timeout_ms at most; each request also has
// its own timeout. First it abandons the leads of the last call that aren't settled, so it never waits while it leads. places has room for
// as many numbers as the batch has requests.
//
// ONCEFLIGHT_LEAD: do the work for *count requests. places has their indexes, counted from 0. ONCEFLIGHT_OK: all have an outcome.
// ONCEFLIGHT_PENDING: it still waits for the request `places[0]`; call again.
int32_t onceflight_batch_next(struct onceflight_batch *batch,
                              uint64_t timeout_ms,
                              size_t *places,
                              size_t *count);

// Completes count requests that the last onceflight_batch_next has named: each place with the status and the result at its index. statuses may be NULL,
// for 0. The bytes are copied.
//
// Returns the first error that onceflight_complete would for one of them; the others are completed. After ONCEFLIGHT_E_TOO_LARGE and
// ONCEFLIGHT_E_STORE you may go on: the batch remembers that the work was done. ONCEFLIGHT_E_INVALID: a place needs no work, or is there
// twice, and none was completed.
int32_t onceflight_batch_complete(struct onceflight_batch *batch,
                                  const size_t *places,
                                  const int32_t *statuses,
                                  const struct onceflight_slice *results,
                                  size_t count);

// Returns what has become of one request: an error as from onceflight_begin or onceflight_complete, or one of these.
//
// ONCEFLIGHT_OK: you have completed it with *response. ONCEFLIGHT_SHARED, ONCEFLIGHT_REPLAYED: another caller has. Free the response.
// ONCEFLIGHT_LEAD: it needs the work. *lead is for a fence or a checkpoint, or to settle it in another way. ONCEFLIGHT_BYPASS: it needs the
// work, and has no lead. ONCEFLIGHT_PENDING: it has no outcome yet. ONCEFLIGHT_E_CANCELLED may also mean that you gave no result for it.
int32_t onceflight_batch_outcome(const struct onceflight_batch *batch,
                                 size_t place,
                                 onceflight_lead *lead,
                                 struct onceflight_response **response);

// Abandons the leads of a batch that aren't settled, and frees it.
void onceflight_batch_free(struct onceflight_batch *batch);

// Makes a key of 16 bytes from an HTTP request: its method, its URL, the headers that matter, and its body.
// Each header is one slice with the whole line, "Name: value". Upper and lower case in names don't matter,
// nor does the order of different names. secret has 16 bytes. NULL: one that is drawn at random for this
// process. That is right for a table in memory; over a store, pass a secret of your own. key has 16 bytes,
// which are 0 if the call fails. ONCEFLIGHT_E_INVALID: a line has no colon, a name with characters that RFC 9110 doesn't allow
// (such as a space before the colon), or a value with CR, LF or NUL.
int32_t onceflight_request_key(const char *method,
                               const char *url,
                               const struct onceflight_slice *headers,
                               size_t header_count,
                               const uint8_t *body,
                               size_t body_len,
                               const uint8_t *secret,
                               uint8_t *key);

// Makes a fingerprint of 16 bytes from the fields of a payload. Each field counts with its length, so "ab",
// "c" differs from "a", "bc". secret has 16 bytes. NULL: a fixed one, which is the same in all processes.
// fingerprint has 16 bytes, which are 0 if the call fails.
int32_t onceflight_fingerprint(const struct onceflight_slice *fields,
                               size_t count,
                               const uint8_t *secret,
                               uint8_t *fingerprint);

// Makes the rules for Idempotency-Key with these choices. options may be NULL, for the defaults.
int32_t onceflight_http_new(const struct onceflight_http_options *options, struct onceflight_http **http);

// Returns the defaults of a kind of server.
int32_t onceflight_http_defaults_of(int32_t server, struct onceflight_http_defaults *defaults);

// Frees rules.
void onceflight_http_free(struct onceflight_http *http);

// Returns whether a request with this method needs a key: ONCEFLIGHT_HTTP_OFF, _OPTIONAL or _REQUIRED.
int32_t onceflight_http_requirement(const char *method);

// Returns what a response with this status means: ONCEFLIGHT_HTTP_KEEP, _NOTHING_HAPPENED or
// _MAY_HAVE_HAPPENED.
int32_t onceflight_http_keep(int32_t status);

// Decides whether to read the body of a request. ONCEFLIGHT_OK: read it, and call onceflight_http_identify.
// ONCEFLIGHT_BYPASS: the request needs no key; execute it as it is. ONCEFLIGHT_REFUSED: *response is the
// answer, in the form that onceflight_http_replay describes.
//
// requirement is ONCEFLIGHT_HTTP_USUAL, _OFF, _OPTIONAL or _REQUIRED. key is the header Idempotency-Key,
// with commas between several; NULL: there is none. content_length is that header; NULL or empty: there is
// none.
int32_t onceflight_http_check(const struct onceflight_http *http,
                              int32_t requirement,
                              const char *method,
                              const uint8_t *key,
                              size_t key_len,
                              const char *content_length,
                              struct onceflight_response **response);

// onceflight_http_check for a server that has the request: where its accept prefers HTML, as browsers do, a refusal
// is a page for people. A call of gRPC needs no key, unless requirement says so. The payload isn't read.
int32_t onceflight_http_check_for(const struct onceflight_http *http,
                                  int32_t requirement,
                                  const struct onceflight_http_request *request,
                                  const char *content_length,
                                  struct onceflight_response **response);

// Returns what the record of a request is called: begin with http_name = name. ONCEFLIGHT_REFUSED: as with
// onceflight_http_check.
int32_t onceflight_http_identify(const struct onceflight_http *http,
                                 const struct onceflight_http_request *request,
                                 struct onceflight_http_name *name,
                                 struct onceflight_response **response);

// Settles a lead as its HTTP response says. Whatever this returns, the lead is over, and the client gets its
// response. (Only without a table, nothing is settled.)
//
// keep is ONCEFLIGHT_HTTP_USUAL, or the application's own decision: _KEEP, _NOTHING_HAPPENED or
// _MAY_HAVE_HAPPENED. head has the header lines as HTTP/1.1 sends them. Don't send the header
// Onceflight-Keep to the client. body_len is SIZE_MAX if the body is too large to keep: then body isn't
// read, and later callers learn that the request was executed. ONCEFLIGHT_E_INVALID: an argument can't be used, or
// a header can't be read. The detail names it. The response isn't kept then.
int32_t onceflight_http_settle(const struct onceflight_table *table,
                               onceflight_lead lead,
                               const struct onceflight_http *http,
                               int32_t keep,
                               int32_t status,
                               const uint8_t *head,
                               size_t head_len,
                               const uint8_t *body,
                               size_t body_len);

// onceflight_http_settle for a server that still has the request: some redirects and calls count by it, and a
// Set-Cookie is replayed to its client alone. request may be NULL.
int32_t onceflight_http_settle_for(const struct onceflight_table *table,
                                   onceflight_lead lead,
                                   const struct onceflight_http *http,
                                   const struct onceflight_http_request *request,
                                   int32_t keep,
                                   int32_t status,
                                   const uint8_t *head,
                                   size_t head_len,
                                   const uint8_t *body,
                                   size_t body_len);

// onceflight_http_settle_for with all that a server may know of an answer. verdict may be NULL; it gets no record.
int32_t onceflight_http_settle_answer(const struct onceflight_table *table,
                                      onceflight_lead lead,
                                      const struct onceflight_http *http,
                                      const struct onceflight_http_request *request,
                                      const struct onceflight_http_answer *answer,
                                      struct onceflight_http_verdict *verdict);

// Judges a response without settling anything, for programs that complete a request by SQL, in a transaction of
// their own: see onceflight_sql. The arguments are those of onceflight_http_settle_for. If head can't be read, the
// result is ONCEFLIGHT_E_INVALID, and the verdict counts anyway: its record says that the response wasn't kept.
int32_t onceflight_http_judge(const struct onceflight_http *http,
                              const struct onceflight_http_request *request,
                              int32_t keep,
                              int32_t status,
                              const uint8_t *head,
                              size_t head_len,
                              const uint8_t *body,
                              size_t body_len,
                              struct onceflight_http_verdict *verdict);

// onceflight_http_judge with all that a server may know of an answer.
int32_t onceflight_http_judge_answer(const struct onceflight_http *http,
                                     const struct onceflight_http_request *request,
                                     const struct onceflight_http_answer *answer,
                                     struct onceflight_http_verdict *verdict);

// Makes the answer for a request whose begin returned the response kept. It is what the first client got,
// marked as a replay; or a refusal, if that wasn't kept. *response has the status. Its bytes are the header
// lines, an empty line and the body, as HTTP/1.1 sends them. Add Content-Length yourself.
int32_t onceflight_http_replay(const struct onceflight_http *http,
                               const char *method,
                               const struct onceflight_response *kept,
                               struct onceflight_response **response);

// onceflight_http_replay for a server that still has the request: the answer has a Set-Cookie only if the
// client has the cookies of the first one.
int32_t onceflight_http_replay_for(const struct onceflight_http *http,
                                   const struct onceflight_http_request *request,
                                   const struct onceflight_response *kept,
                                   struct onceflight_response **response);

// onceflight_http_replay_for with a status and bytes that the program has read from its database.
int32_t onceflight_http_replay_stored(const struct onceflight_http *http,
                                      const struct onceflight_http_request *request,
                                      int32_t status,
                                      const uint8_t *data,
                                      size_t len,
                                      struct onceflight_response **response);

// Makes the answer for a request that wasn't executed, in the form that onceflight_http_replay describes.
// reason is the negative result of the begin, ONCEFLIGHT_BYPASS, or one of ONCEFLIGHT_HTTP_INCOMPLETE, _LENGTH_REQUIRED,
// _CARRIED_OUT, _NOT_EXECUTED and _NO_RESPONSE.
int32_t onceflight_http_refuse(const struct onceflight_http *http,
                               int32_t reason,
                               struct onceflight_response **response);

// onceflight_http_refuse for a server that has the request: where its accept prefers HTML, as browsers do, the answer is a
// page for people. A call of gRPC is refused by its own status.
int32_t onceflight_http_refuse_for(const struct onceflight_http *http,
                                   const struct onceflight_http_request *request,
                                   int32_t reason,
                                   struct onceflight_response **response);

// Returns the status that the first client gets. It differs from the given one only if the options have a
// first_status.
int32_t onceflight_http_first_status(const struct onceflight_http *http, const char *method, int32_t status);

// Makes a table without sessions. The parameters are those of onceflight_session_limits; timeout_ms may be
// ONCEFLIGHT_DEFAULT. All replicas need the same. ONCEFLIGHT_E_INVALID: a limit is out of range, such as 0.
int32_t onceflight_sessions_new(uint32_t max_sessions,
                                uint32_t window,
                                uint64_t timeout_ms,
                                struct onceflight_sessions **sessions);

// onceflight_sessions_new with more limits.
int32_t onceflight_sessions_with_limits(const struct onceflight_session_limits *limits,
                                        struct onceflight_sessions **sessions);

// Frees the table. A table that the child of a fork inherited is left alone.
void onceflight_sessions_free(struct onceflight_sessions *sessions);

// Starts the clock of a node that leads and has applied what was committed before: onceflight_sessions_clock goes on from
// the last time in the log.
int32_t onceflight_sessions_start_clock(const struct onceflight_sessions *sessions);

// Returns the time for the next entry that this leader proposes: the last time in the log, plus the time
// since onceflight_sessions_start_clock. It reads no wall clock, so a leader whose clock is wrong expires no
// session.
int32_t onceflight_sessions_clock(const struct onceflight_sessions *sessions, uint64_t *now_ms);

// Returns the state of the table.
int32_t onceflight_sessions_stats(const struct onceflight_sessions *sessions,
                                  struct onceflight_session_stats *stats);

// Returns a snapshot of the table: the bytes of *bytes, to be freed. Store it together with a snapshot of
// the state that the requests have changed. Other threads wait only a moment, and their later changes aren't
// in it. Replicas that have applied the same log get the same bytes. ONCEFLIGHT_E_INVALID: a request is
// being executed. ONCEFLIGHT_E_TOO_LARGE: the snapshot has 4 GiB or more.
int32_t onceflight_sessions_snapshot(const struct onceflight_sessions *sessions,
                                     struct onceflight_response **bytes);

// Makes a table from a snapshot, with its limits. ONCEFLIGHT_E_FORMAT: the bytes are no snapshot, are
// corrupt, or are of a version that this library doesn't know.
int32_t onceflight_sessions_restore(const uint8_t *data, size_t len, struct onceflight_sessions **sessions);

// Gives a client a session, and an incarnation that no other session has had. Draw the nonce at random. The
// same nonce again is the same registration, with the same answer. Another nonce is another life of that
// client: requests of the earlier one are ONCEFLIGHT_E_FENCED from then on. Only the last nonce is known, so
// a late copy of an earlier registration is another life too. ONCEFLIGHT_E_TOO_LARGE: client or nonce is too
// long.
int32_t onceflight_sessions_register(struct onceflight_sessions *sessions,
                                     const uint8_t *client,
                                     size_t client_len,
                                     const uint8_t *nonce,
                                     size_t nonce_len,
                                     uint64_t now_ms,
                                     uint64_t *incarnation);

// Starts the timeout of a session anew, so that it doesn't expire.
int32_t onceflight_sessions_keep_alive(struct onceflight_sessions *sessions,
                                       const uint8_t *client,
                                       size_t client_len,
                                       uint64_t incarnation,
                                       uint64_t now_ms);

// Ends the session that this incarnation of a client has. A late copy of the entry changes nothing, since
// the client's next incarnation has another number. ONCEFLIGHT_E_EXPIRED, ONCEFLIGHT_E_FENCED: that session
// has ended before. ONCEFLIGHT_E_MALFORMED: incarnation is 0 or ONCEFLIGHT_SEQUENTIAL. The session of a
// client that doesn't register ends only by expiring, since a late copy of its first request would be
// executed again.
int32_t onceflight_sessions_unregister_incarnation(struct onceflight_sessions *sessions,
                                                   const uint8_t *client,
                                                   size_t client_len,
                                                   uint64_t incarnation);

// Ends a client's session, whichever incarnation it has. A late copy of the entry also ends the client's
// next session, so prefer onceflight_sessions_unregister_incarnation. ONCEFLIGHT_E_EXPIRED: there is no
// session.
int32_t onceflight_sessions_unregister(struct onceflight_sessions *sessions,
                                       const uint8_t *client,
                                       size_t client_len);

// Drops the sessions whose timeout has passed at now_ms, and returns how many. Every other change with a
// now_ms does so too. Call this when there are no other changes.
int32_t onceflight_sessions_expire(struct onceflight_sessions *sessions, uint64_t now_ms, uint64_t *expired);

// Changes all limits that aren't ONCEFLIGHT_DEFAULT. refuse_when_full: 1 turns it on, 0 leaves it as it is.
// Make this an entry of the log, so that all replicas change their limits at the same point. Sessions beyond
// the new limits are dropped, those whose last use is the longest ago first. ONCEFLIGHT_E_INVALID: a limit
// is out of range, or the table refuses new clients and has more sessions or bytes already; nothing is
// changed. Older releases can't read a snapshot of such a table.
int32_t onceflight_sessions_set_limits(struct onceflight_sessions *sessions,
                                       const struct onceflight_session_limits *limits);

// From here on, onceflight_sessions_register gives out numbers that are unique also after a restore from a backup. A table
// whose log an earlier release may have begun counts until then. Make this an entry of the log when all replicas have this
// release. Earlier ones can't read a snapshot of such a table.
int32_t onceflight_sessions_upgrade(struct onceflight_sessions *sessions);

// Decides whether a request of the log is executed now. ONCEFLIGHT_LEAD: execute it, then call
// onceflight_sessions_record. Until then the table refuses all other changes, and snapshots.
// ONCEFLIGHT_REPLAYED: it was executed; *response is its response, to be freed. An error: don't execute it.
//
// seq is the client's number for the request, from 1 on, in any order. ack is the lowest number whose reply
// the client lacks, seq at most; responses below it are forgotten. 0: nothing is acknowledged. digest has 16
// bytes that tell payloads apart, such as those of onceflight_fingerprint. NULL: there is none. incarnation
// is what onceflight_sessions_register returned, or ONCEFLIGHT_SEQUENTIAL. With 0, the client's request
// number 1 registers it, and without an ack its window follows seq.
//
// ONCEFLIGHT_E_EXPIRED: there is no such session, so nobody knows whether earlier requests were executed.
// ONCEFLIGHT_E_FENCED: a later incarnation has registered. ONCEFLIGHT_E_SEQ_STALE: the client has
// acknowledged the request. ONCEFLIGHT_E_WINDOW_FULL: the client has to acknowledge others first.
// ONCEFLIGHT_E_CONFLICT: the number was executed with another digest. ONCEFLIGHT_E_TOO_LARGE: it was
// executed, but its response couldn't be kept. ONCEFLIGHT_E_MALFORMED: seq is 0 or UINT64_MAX, ack is above
// it, or the client's name is too long. ONCEFLIGHT_E_INVALID: another request is being executed.
int32_t onceflight_sessions_begin(struct onceflight_sessions *sessions,
                                  const uint8_t *client,
                                  size_t client_len,
                                  uint64_t incarnation,
                                  uint64_t seq,
                                  uint64_t ack,
                                  const uint8_t *digest,
                                  uint64_t now_ms,
                                  struct onceflight_response **response);

// Records the response of the request that is being executed, which client, incarnation and seq name.
// Retries get it. The bytes are copied. ONCEFLIGHT_E_TOO_LARGE: the response is longer than the limits
// allow. The request is closed too, and retries get this error. Any other error changes nothing.
int32_t onceflight_sessions_record(struct onceflight_sessions *sessions,
                                   const uint8_t *client,
                                   size_t client_len,
                                   uint64_t incarnation,
                                   uint64_t seq,
                                   int32_t status,
                                   const uint8_t *data,
                                   size_t len);

// Closes the request that is being executed without a response, because its execution failed or nobody knows
// how it ended. It is never executed again, and retries get ONCEFLIGHT_E_TOO_LARGE. ONCEFLIGHT_E_INVALID:
// that request isn't being executed, and nothing is changed.
int32_t onceflight_sessions_abandon(struct onceflight_sessions *sessions,
                                    const uint8_t *client,
                                    size_t client_len,
                                    uint64_t incarnation,
                                    uint64_t seq);

// Notes that the execution of a request has ended with an error. The caller may still record the request or abandon it. If
// it does neither, the next change, save or snapshot of the table abandons it, so other clients aren't refused.
// ONCEFLIGHT_E_INVALID: that request isn't being executed, and nothing is changed.
int32_t onceflight_sessions_fail(struct onceflight_sessions *sessions,
                                 const uint8_t *client,
                                 size_t client_len,
                                 uint64_t incarnation,
                                 uint64_t seq);

// Returns the response of a request that was executed here. So a leader answers a retry without the log.
// This changes nothing. ONCEFLIGHT_REPLAYED: *response, to be freed. ONCEFLIGHT_OK: the request isn't known
// here, so propose it. Errors are those of onceflight_sessions_begin. While entries of the log are still to
// be applied here, ONCEFLIGHT_E_EXPIRED isn't certain: propose the request then, too.
int32_t onceflight_sessions_peek(const struct onceflight_sessions *sessions,
                                 const uint8_t *client,
                                 size_t client_len,
                                 uint64_t incarnation,
                                 uint64_t seq,
                                 struct onceflight_response **response);

// onceflight_sessions_peek that also compares the digest, as onceflight_sessions_begin does. digest has 16
// bytes. NULL: the request has none. ONCEFLIGHT_E_CONFLICT: the number was executed with another digest.
int32_t onceflight_sessions_peek_request(const struct onceflight_sessions *sessions,
                                         const uint8_t *client,
                                         size_t client_len,
                                         uint64_t incarnation,
                                         uint64_t seq,
                                         const uint8_t *digest,
                                         struct onceflight_response **response);

// Returns what has changed since the last save, as rows for a database of your own. The first time these are
// all rows, except those that onceflight_sessions_load read. Write them in the transaction that changes the
// state. If that doesn't commit, load the table from the database again. *rows is to be freed.
// ONCEFLIGHT_E_INVALID: a request is being executed.
int32_t onceflight_sessions_save(struct onceflight_sessions *sessions, struct onceflight_rows **rows);

// Returns how many rows there are. 0 for NULL.
size_t onceflight_rows_count(const struct onceflight_rows *rows);

// Returns 1 if these rows replace all rows in the database, which belong to an earlier table: delete those
// first. So it is with the first save of a table that wasn't loaded. If you leave the old rows,
// onceflight_sessions_load passes over them, and the next save deletes them. 0 otherwise, and for NULL.
int32_t onceflight_rows_replace_all(const struct onceflight_rows *rows);

// Returns one of the rows, from 0 on. If client.data is NULL, this is the table's own row, of which there is
// one. If row.data is NULL, delete the client's row. Otherwise the row replaces the client's earlier one.
// Both are valid until the rows are freed. ONCEFLIGHT_E_INVALID: there is no such row.
int32_t onceflight_rows_at(const struct onceflight_rows *rows,
                           size_t index,
                           struct onceflight_slice *client,
                           struct onceflight_slice *row);

// Frees rows.
void onceflight_rows_free(struct onceflight_rows *rows);

// Makes a table from the rows that were saved: the table's own row, and the rows of all clients in any
// order. ONCEFLIGHT_E_FORMAT: a row is corrupt, of a newer version, missing, or one too many.
int32_t onceflight_sessions_load(const uint8_t *table,
                                 size_t table_len,
                                 const struct onceflight_slice *rows,
                                 size_t count,
                                 struct onceflight_sessions **sessions);

// Returns the text of a SQL statement for a transaction of your own, on your own connection. Then the record and
// your rows commit together, or not at all. url names the store, as for onceflight_table_open. buffer and size work
// as with onceflight_last_error. ONCEFLIGHT_E_INVALID: there is no such statement. ONCEFLIGHT_E_UNSUPPORTED: the
// store has no SQL, or this build lacks it. ONCEFLIGHT_E_STORE: the store can't be reached.
//
// "schema" has the statements that make the tables, for a migration of your own. In Postgres, they also make what is missing of them; in
// SQLite they are for a file without our tables. No server is asked.
//
// "postgres://…": this call asks the server for the schema, and makes the tables if they are missing. With "postgres:" alone
// it asks no server: then your connection's search_path has to lead to the tables. The statements are "claim", "complete", "release", "abandon", and "purge", which deletes expired records. The head of each text
// explains its parameters and columns. $1 is onceflight_fingerprint of the scope and the key, without a secret.
//
// "mysql:": this call asks no server. The statements are those of "postgres:", with parameters that are written :name. Your connection has to
// be to the database with the tables. "claim" is a CALL: read all its results. To run "schema" in the program mysql, put the line
// DELIMITER $$ above it.
//
// "sqlite:": this call opens nothing, so you may leave the path out. The first table that is opened on a file makes
// the file's tables. Run all statements in one transaction that starts with BEGIN IMMEDIATE. On Linux, with the
// shared library, the process may have tables open on the file meanwhile. Elsewhere, and with libonceflight.a, it
// mustn't: two copies of SQLite in one process take each other's locks away.
//
//   "connection" sets up a connection of your own, right after it was opened, if its SQLite is older than 3.51.3. Such a
//               one can damage the file when it copies the write-ahead log back. From then on it leaves that to the tables
//               that are in use.
//   "look"      says in the column verdict whether you may lead. No row, or "vacant": lead with attempt 1
//               and checkpoint NULL. "succeed": lead with attempt + 1 and the checkpoint of the row.
//               "held": this token leads already. "completed": status and body are the response.
//               "mismatch", "in progress", "unknown": as from onceflight_begin. scope and key of the row
//               must be the caller's, since the id is only a hash. :id :token :fingerprint :following :take_over
//               :boot :now :wall
//   "lead"      gives the epoch, which is the fence. :id :scope :key :fingerprint :token :attempt
//               :checkpoint :boot :lease_until :ends :keep
//   "complete"  changes one row, or the lead is stale. :id :token :epoch :status :body :expires
//   "cancel"    ends a lead whose work had no effect. Changes one row, or the lead is stale. :id :token :epoch
//   "abandon"   the same for a lead whose work, or that of an earlier attempt, may have had an effect.
//               :id :token :epoch
//   "purge"     deletes expired records, at most :max of them. :before: a time by the clock of :wall, some seconds
//               ago, so that callers that wait still get their response. A program that has no table open runs it now and then.
//
//   :id            16 bytes: onceflight_fingerprint of scope and key, without a secret
//   :scope :key    bytes; the scope of a table in C is empty, not NULL
//   :fingerprint   bytes, or NULL
//   :token         16 random bytes, drawn for each claim
//   :boot          16 bytes: /proc/sys/kernel/random/boot_id, from hexadecimal
//   :now           CLOCK_BOOTTIME, in nanoseconds
//   :wall          milliseconds since 1970
//   :following     NULL, or the epoch of a flight that was waited for
//   :take_over     1, or 0 to hold where a lead was lost
//   :lease_until   when the lease ends, by the clock of :now, and :ends, by that of :wall; NULL: none is
//                  needed where the transaction that claims completes too
//   :keep          milliseconds that a lost lead is remembered; NULL: forever
//   :expires       when the response is forgotten, by the clock of :wall; NULL: never
//   :status :body  the response: 32 bits, and bytes that aren't NULL
int32_t onceflight_sql(const char *url,
                       const char *statement,
                       char *buffer,
                       size_t *size);

// Makes the steps of a verb. database is "sqlite", "postgres" or "mysql"; "postgresql", "pgsql" and "mariadb" work
// too. Put the arguments, then call onceflight_steps_next until it doesn't return ONCEFLIGHT_PENDING.
// ONCEFLIGHT_E_INVALID: there is no such verb. ONCEFLIGHT_E_UNSUPPORTED: this build lacks the database.
//
// "tables" makes what is missing of the tables. Run it in a migration.
//
// "claim" is the first thing in your transaction. Other transactions with the same key wait for its end. It takes
// the bytes "key", and if you like "scope" and "fingerprint". Its result "outcome" is one of these:
//
//   "lead"         do the work in this transaction, then run "settle"; or roll back, and the key is free
//   "completed"    the work was done: the results "status" and "body" are its response
//   "mismatch"     the key is in use with another fingerprint
//   "in progress"  a table or a framework leads the key outside of a transaction
//   "silent"       such a lead was lost, or a claim was committed without "settle": the work may have taken effect
//
// "settle" takes all results of the claim, but with "outcome" set to "completed", and the response: "body", and if
// you like "status", and "ttl" in milliseconds. Without a ttl, the response is kept for good. Roll back unless the result "done" is 1.
//
// "purge" drops some of the records that have expired. Run it now and then.
//
// The other verbs and arguments serve the Python package, and may change.
int32_t onceflight_steps_new(const char *database,
                             const char *verb,
                             struct onceflight_steps **steps);

// Gives the steps a value, of the type kind: number, or len bytes at data. Before the first onceflight_steps_next it
// is the argument name. Later it is the next column of the rows that the query has returned, row by row, and name may
// be NULL. A number in a row may be given as its digits.
int32_t onceflight_steps_put(struct onceflight_steps *steps,
                             const char *name,
                             int32_t kind,
                             int64_t number,
                             const uint8_t *data,
                             size_t len);

// Goes on to the next query. count is how many rows the last one has returned, or else how many it has changed; at
// first it is 0. If the query has failed, pass -1 and go on: the steps release what they hold, and return an error.
//
// ONCEFLIGHT_PENDING: run onceflight_steps_sql with the parameters of onceflight_steps_get, and put its rows.
// ONCEFLIGHT_OK: the steps have ended, and onceflight_steps_get has the results. ONCEFLIGHT_E_INVALID: an argument
// is missing or unknown. ONCEFLIGHT_E_STORE: a query has failed, or a record is damaged; roll back.
int32_t onceflight_steps_next(struct onceflight_steps *steps,
                              int64_t count);

// Returns the text of the query, which is valid until the next onceflight_steps_next. NULL: there is none.
// Parameters are written :name, and each stands once. Bind bytes as binary data, not as text.
const char *onceflight_steps_sql(const struct onceflight_steps *steps);

// Writes parameter number index of the query into *value, counted from 0 in the order of the text. After the end of
// the steps, it writes a result. Returns 1, or 0 if there aren't so many.
int32_t onceflight_steps_get(const struct onceflight_steps *steps,
                             size_t index,
                             struct onceflight_value *value);

// Frees the steps, whether they have ended or not.
void onceflight_steps_free(struct onceflight_steps *steps);

// For operators: drops the record of a key, even one in progress. Its leader gets ONCEFLIGHT_E_STALE from then on, and the next caller
// leads. Returns 1 if there was a record, and else 0. scope: as onceflight_undecided tells it, or as it was set.
// ONCEFLIGHT_E_UNSUPPORTED: the table is in memory. Call onceflight_forget there.
int32_t onceflight_evict(const struct onceflight_table *table,
                         const uint8_t *scope,
                         size_t scope_len,
                         const uint8_t *key,
                         size_t key_len);

// For operators: tells of the record of a key, or of at most max records, in any order, if key is NULL. The bytes of *records are a JSON
// array, to be freed. Its objects have "scope" and "key" in hexadecimal digits, "state" ("in progress", "lost", "completed", "cancelled", or
// "unknown" if somebody has to decide), "attempt", "fence", and "failure", the text of onceflight_set_failure or null.
// ONCEFLIGHT_E_UNSUPPORTED: the table is in memory, or its store can't list records.
int32_t onceflight_inspect(const struct onceflight_table *table,
                           const uint8_t *key,
                           size_t key_len,
                           size_t max,
                           struct onceflight_response **records);

// For operators: tells of at most max records of a scope, as onceflight_inspect does of the table's own.
int32_t onceflight_list_scope(const struct onceflight_table *table,
                              const uint8_t *scope,
                              size_t scope_len,
                              size_t max,
                              struct onceflight_response **records);

// For operators: does onceflight_evict for all records of a scope. *count is how many. Keys that are begun meanwhile may stay. After
// ONCEFLIGHT_E_STORE, call it again. ONCEFLIGHT_E_UNSUPPORTED: the table is in memory, or its store can't list records.
int32_t onceflight_evict_scope(const struct onceflight_table *table,
                               const uint8_t *scope,
                               size_t scope_len,
                               uint64_t *count);

// For operators: at most max keys that wait for a decision: an attempt may have taken effect, and with ONCEFLIGHT_HOLD nobody leads before
// somebody has looked. If the work wasn't done, call onceflight_evict. The bytes of *records are those of onceflight_inspect. "state" is
// "unknown", and "since" says for how many seconds, or null.
int32_t onceflight_undecided(const struct onceflight_table *table,
                             size_t max,
                             struct onceflight_response **records);

// Takes the next event that no call reports, as a line of text: a store went away or came back, a caller
// took over a lead, or one has waited for 30 s. Waits for timeout_ms at most (ONCEFLIGHT_FOREVER), and then returns
// ONCEFLIGHT_E_TIMEOUT. *size is the capacity of buffer, and then the size of the text with its NUL.
// ONCEFLIGHT_E_BUFFER: the event stays where it is. The library keeps events from the first call on, the
// last 256. The texts contain no keys, payloads or passwords. ONCEFLIGHT_E_UNSUPPORTED: this is a Rust
// program with a logger of its own, which gets the events.
int32_t onceflight_log_next(uint64_t timeout_ms,
                            char *buffer,
                            size_t *size);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* ONCEFLIGHT_H */
