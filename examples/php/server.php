<?php
// GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
// PHP_CLI_SERVER_WORKERS=8 php -d ffi.enable=1 -S 127.0.0.1:8080 server.php
declare(strict_types=1);

require __DIR__ . '/once.php';

$table = $once->new('onceflight_table *');
check($once, $once->onceflight_table_open('sqlite:' . sys_get_temp_dir() . '/exports.db', null, FFI::addr($table)));
$wanted = $_GET['bytes'] ?? '';
try {
    echo once($once, $table, "export $wanted", function () use ($wanted): string {
        if (!ctype_digit($wanted)) {
            http_response_code(400);
            exit('how many bytes?');
        }
        usleep(300000);
        return random_bytes((int) $wanted);
    });
} catch (RuntimeException $error) {
    http_response_code(500);
    echo $error->getMessage();
}
