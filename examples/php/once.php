<?php
// Runs work once per key and shares the result with all callers. Copy this file; server.php shows
// how to use it. Set $header below, and ffi.enable=1.
//
// PHP serves concurrent requests in separate processes, so the table must use a shared store.
//
// If a result is too large, only its leader receives it, and the other callers get an error until
// the TTL ends. If a result cannot be converted to a string, the leader gets an error too.
declare(strict_types=1);

$header = __DIR__ . '/../../include/onceflight-ffi.h'; // or where it was installed
$once = FFI::cdef(file_get_contents($header), 'libonceflight.so.1');

function check(FFI $once, int $code): void
{
    if ($code !== 0) {
        throw new RuntimeException($once->onceflight_strerror($code));
    }
}

/** Runs the work, or returns the string produced by another caller with the same key. */
function once(FFI $once, FFI\CData $table, string $key, callable $work): string
{
    free_after_the_page($once, $table);
    $lead = $once->new('onceflight_lead');
    $response = $once->new('onceflight_response *');
    $outcome = $once->onceflight_begin($table, $key, strlen($key), 30000, FFI::addr($lead), FFI::addr($response));
    if ($outcome === $once->ONCEFLIGHT_SHARED || $outcome === $once->ONCEFLIGHT_REPLAYED) {
        $text = FFI::string($once->onceflight_response_data($response), $once->onceflight_response_len($response));
        $once->onceflight_response_free($response);
        return $text;
    }
    if ($outcome !== $once->ONCEFLIGHT_LEAD) {
        check($once, $outcome);
    }
    try {
        $result = $work();
        try {
            $text = (string) $result;
        } catch (Throwable $error) {
            // The work has finished, so it must not run again.
            $once->onceflight_complete_unkept($table, $lead->cdata, 200);
            throw $error;
        }
        $code = $once->onceflight_complete($table, $lead->cdata, 200, $text, strlen($text));
        if ($code === $once->ONCEFLIGHT_E_TOO_LARGE) {
            $once->onceflight_complete_unkept($table, $lead->cdata, 200); // Report completion without a result.
        }
        return $text;
    } finally {
        // This is a no-op after completion. If the work threw, the next waiting caller runs it.
        $once->onceflight_abandon($table, $lead->cdata);
    }
}

/**
 * Frees the table at the end of the request, which stops its threads. If the work ended the request
 * with exit or a fatal error, the next waiting caller then runs it.
 */
function free_after_the_page(FFI $once, FFI\CData $table): void
{
    static $tables = [];
    if (!in_array($table, $tables, true)) {
        $tables[] = $table;
        // Registering during shutdown runs this after all other handlers, which may use the table.
        register_shutdown_function('register_shutdown_function', fn () => $once->onceflight_table_free($table));
    }
}
