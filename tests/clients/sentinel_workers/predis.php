<?php
// The worker of sentinel.py for Predis.
require 'Predis/autoload.php';

// Predis 1.1 causes deprecation notices in PHP 8.
error_reporting(E_ERROR);
$settings = json_decode($argv[1], true);
$parameters = [
    'scheme' => 'tls',
    'ssl' => ['cafile' => $settings['ca']],
    'username' => $settings['username'],
    'password' => $settings['password'],
    'timeout' => 1,
    'read_write_timeout' => 1,
];

// A new client, as each request of a web application makes one. Predis 1.1 sends a password only to the sentinels
// that it is given as connections.
function connect(array $ports, array $parameters): Predis\Client
{
    $factory = new Predis\Connection\Factory();
    $sentinels = array_map(fn ($port) => $factory->create(['host' => '127.0.0.1', 'port' => $port] + $parameters), $ports);
    return new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $parameters]);
}

function succeeds(string $step, array $ports, array $parameters): bool
{
    try {
        connect($ports, $parameters)->set('predis', $step);
        // A client reads from a replica until its first write.
        $reader = connect($ports, $parameters);
        return $reader->get('predis') === $step && $reader->getConnection()->getCurrent()->getParameters()->alias !== 'master';
    } catch (Predis\PredisException $error) {
        return false;
    }
}

while ($step = fgets(STDIN)) {
    while (!succeeds($step, $settings['ports'], $parameters)) {
        usleep(100000);
    }
    echo $step;
}
