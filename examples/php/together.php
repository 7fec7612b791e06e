<?php
// Commits your rows and the idempotency key in one transaction on your own PDO connection. Copy
// this file and once.php.
//
// An exception rolls everything back. At isolation levels above READ COMMITTED, Postgres makes
// followers retry.
declare(strict_types=1);

require_once __DIR__ . '/once.php';

/** Runs the work once per key, in a transaction that also stores its result, and returns it. */
function together(FFI $once, PDO $db, string $key, callable $work, ?string $payload = null): string
{
    $db->beginTransaction();
    try {
        $claim = steps($once, $db, 'claim', ['key' => $key, 'fingerprint' => $payload]);
        if ($claim['outcome'] === 'lead') {
            $claim = ['outcome' => 'completed', 'body' => (string) $work()] + $claim;
            steps($once, $db, 'settle', $claim)['done'] or throw new RuntimeException('the work has ended the transaction');
        }
        $claim['outcome'] === 'completed' or throw new RuntimeException("$key: {$claim['outcome']}");
        $db->commit();
        return $claim['body'];
    } finally {
        $db->inTransaction() && $db->rollBack(); // Also frees the key for the next caller.
    }
}

/** Runs the queries of one operation and returns its results. Run 'tables' in a migration. */
function steps(FFI $once, PDO $db, string $operation, array $given = []): array
{
    [$steps, $value, $count] = [$once->new('onceflight_steps *'), $once->new('onceflight_value'), 0];
    check($once, $once->onceflight_steps_new($db->getAttribute(PDO::ATTR_DRIVER_NAME), $operation, FFI::addr($steps)));
    while (true) {
        foreach ($given as $name => $item) {
            $item = is_resource($item) ? stream_get_contents($item) : $item;
            $kind = is_string($item) ? $once->ONCEFLIGHT_SQL_BYTES : (int) isset($item);
            $once->onceflight_steps_put($steps, "$name", $kind, (int) $item, "$item", strlen("$item"));
        }
        $code = $once->onceflight_steps_next($steps, $count);
        for ($values = []; $once->onceflight_steps_get($steps, count($values), FFI::addr($value)) > 0;) {
            $is_bytes = $value->kind === $once->ONCEFLIGHT_SQL_BYTES;
            $name = is_string($value->name) ? $value->name : FFI::string($value->name);
            $values[$name] = $is_bytes ? FFI::string($value->data, $value->len) : $value->number;
        }
        if ($code !== $once->ONCEFLIGHT_PENDING) {
            $once->onceflight_steps_free($steps);
            $code < 0 && isset($failure) ? throw $failure : check($once, $code);
            return $values;
        }
        try {
            $query = $db->prepare($once->onceflight_steps_sql($steps));
            foreach ($values as $name => $item) {
                $query->bindValue($name, $item, is_int($item) ? PDO::PARAM_INT : PDO::PARAM_LOB);
            }
            $query->execute();
            $rows = $query->columnCount() ? $query->fetchAll(PDO::FETCH_NUM) : null;
            [$given, $count] = [array_merge(...$rows ?? []), isset($rows) ? count($rows) : $query->rowCount()];
        } catch (PDOException $failure) {
            [$given, $count] = [[], -1]; // Report the failure so that the steps can clean up.
        }
    }
}
