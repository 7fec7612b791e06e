<?php
// Checks that the PHP example repeats failed work, but not work whose result cannot be shared.
declare(strict_types=1);

require __DIR__ . '/../../examples/php/once.php';

$table = $once->new('onceflight_table *');
check($once, $once->onceflight_table_open('sqlite:' . sys_get_temp_dir() . '/orders.db', null, FFI::addr($table)));

$executions = 0;
$failing = fn () => throw new LogicException();
$unconvertible = function () use (&$executions): object {
    $executions++;
    return new stdClass();
};
$errors = [];
foreach ([$failing, $unconvertible, $unconvertible] as $work) {
    try {
        once($once, $table, 'order', $work);
    } catch (Throwable $error) {
        $errors[] = $error::class;
    }
}
echo "executions: $executions\n";
if ($errors !== [LogicException::class, Error::class, RuntimeException::class]) {
    throw new LogicException('the callers got ' . implode(', ', $errors));
}
