<?php
// One order for together_test.py: order.php DSN USER KEY HOW. Prints its answer.
declare(strict_types=1);

require __DIR__ . '/../../examples/php/together.php';

[, $dsn, $user, $key, $how] = $argv;
$db = new PDO($dsn, $user, null, getenv('PREPARED') ? [PDO::ATTR_EMULATE_PREPARES => false] : []);
if ($how === 'migrates') {
    steps($once, $db, 'tables');
    $db->exec('CREATE TABLE IF NOT EXISTS php_orders (name text)');
    steps($once, $db, 'purge');
    exit;
}
if ($how === 'counts') {
    exit((string) $db->query("SELECT count(*) FROM php_orders WHERE name = '$key'")->fetchColumn());
}
try {
    echo together($once, $db, $key, function () use ($db, $key, $how): string {
        $db->exec("INSERT INTO php_orders VALUES ('$key')");
        if ($how === 'hangs') {
            echo "working\n";
            fgets(STDIN);
        }
        return $how === 'fails' ? throw new RuntimeException('declined') : ($how === 'is silent' ? '' : "\xff\0'" . getmypid());
    }, $how === 'differs' ? 'two teas' : 'one tea');
} catch (RuntimeException $error) {
    echo $error->getMessage();
}
