<?php
// What the programs in PHP share. Their arguments are three URLs; see applications.py.

/** Loads libraries from the include path, or exits with 77, which means skipped. */
function load(string ...$libraries): void
{
    foreach ($libraries as $library) {
        if (!extension_loaded('redis') || !stream_resolve_include_path("$library/autoload.php")) {
            echo "not installed: $library or the extension redis\n";
            exit(77);
        }
        require_once "$library/autoload.php";
    }
}

function equal(mixed $found, mixed $expected): void
{
    if ($found !== $expected) {
        $message = sprintf('expected %.130s, found %.130s', json_encode($expected), json_encode($found));
        throw new RuntimeException($message);
    }
}
