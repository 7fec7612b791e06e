<?php
// Places one order for together_test.py and prints the response: order.php DSN USER KEY MODE.
declare(strict_types=1);

require __DIR__ . '/../../examples/php/together.php';

[, $dsn, $user, $key, $mode] = $argv;
$db = new PDO($dsn, $user, null, getenv('PREPARED') ? [PDO::ATTR_EMULATE_PREPARES => false] : []);
if ($mode === 'migrates') {
    steps($once, $db, 'tables');
    $db->exec('CREATE TABLE IF NOT EXISTS php_orders (name text)');
    steps($once, $db, 'purge');
    exit;
}
if ($mode === 'counts') {
    exit((string) $db->query("SELECT count(*) FROM php_orders WHERE name = '$key'")->fetchColumn());
}
try {
    echo together($once, $db, $key, function () use ($db, $key, $mode): string {
        $db->exec("INSERT INTO php_orders VALUES ('$key')");
        if ($mode === 'hangs') {
            echo "working\n";
            fgets(STDIN);
        }
        return $mode === 'fails' ? throw new RuntimeException('declined') : ($mode === 'returns nothing' ? '' : "\xff\0'" . getmypid());
    }, $mode === 'differs' ? 'two teas' : 'one tea');
} catch (RuntimeException $error) {
    echo $error->getMessage();
}
