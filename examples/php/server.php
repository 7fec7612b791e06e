<?php
// GET /export?bytes=N slowly generates N random bytes. Requests for the same N share one result.
// PHP_CLI_SERVER_WORKERS=8 php -d ffi.enable=1 -S 127.0.0.1:8080 server.php
declare(strict_types=1);

require __DIR__ . '/once.php';

$table = $once->new('onceflight_table *');
check($once, $once->onceflight_table_open('sqlite:' . sys_get_temp_dir() . '/exports.db', null, FFI::addr($table)));
$size = $_GET['bytes'] ?? '';
try {
    echo once($once, $table, "export $size", function () use ($size): string {
        if (!ctype_digit($size)) {
            http_response_code(400);
            exit('the parameter "bytes" must be a number');
        }
        usleep(300000);
        return random_bytes((int) $size);
    });
} catch (RuntimeException $error) {
    http_response_code(500);
    echo $error->getMessage();
}
