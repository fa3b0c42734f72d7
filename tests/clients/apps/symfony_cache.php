<?php
// Symfony's cache: the plain adapter, and both ways to invalidate by tags.

use Symfony\Component\Cache\Adapter\{RedisAdapter, RedisTagAwareAdapter, TagAwareAdapter};

require __DIR__ . '/common.php';
load('Symfony/Component/Cache');

/** The adapters log errors instead of throwing them. */
final class StrictLogger extends Psr\Log\AbstractLogger
{
    public function log($level, $message, array $context = []): void
    {
        if (in_array($level, ['warning', 'error'], true)) {
            throw new RuntimeException($message, 0, $context['exception'] ?? null);
        }
    }
}

function strict(object $pool): object
{
    $pool->setLogger(new StrictLogger());
    return $pool;
}

function hits(object $pool, array $keys): int
{
    return count(array_filter(iterator_to_array($pool->getItems($keys)), fn ($it) => $it->get() === $it->getKey()));
}

$connections = array_map([RedisAdapter::class, 'createConnection'], array_slice($argv, 1, 3));
$keys = array_map(fn ($it) => "item$it", range(0, 299));

[$writer, $reader] = array_map(fn ($it) => strict(new RedisAdapter($it, 'plain', 600)), $connections);
$kept = strict(new RedisAdapter($connections[2], 'kept'));
equal($kept->get('name', fn () => 'first'), 'first');
foreach ($writer->getItems($keys) as $key => $item) {
    $writer->saveDeferred($item->set($key));
}
equal([$writer->commit(), hits($reader, $keys)], [true, 300]);
equal([$writer->deleteItems(array_slice($keys, 0, 100)), hits($reader, $keys)], [true, 200]);
equal([$writer->clear(), hits($reader, $keys)], [true, 0]);
equal($kept->get('name', fn () => 'second'), 'first');

// RedisTagAwareAdapter refuses to save if the server might evict its sets of tags.
$policy = $connections[0]->config('GET', 'maxmemory-policy')['maxmemory-policy'];
try {
    foreach ($connections as $connection) {
        equal($connection->config('SET', 'maxmemory-policy', 'noeviction'), true);
    }
    $kinds = [
        fn ($it) => strict(new RedisTagAwareAdapter($it, 'sets')),
        fn ($it) => new TagAwareAdapter(strict(new RedisAdapter($it, 'versions')), null, 0),
    ];
    foreach ($kinds as $kind) {
        [$writer, $reader] = array_map($kind, $connections);
        foreach ($writer->getItems($keys) as $key => $item) {
            $writer->saveDeferred($item->set($key)->tag(['all', 'third' . substr($key, 4) % 3]));
        }
        equal([$writer->commit(), hits($reader, $keys)], [true, 300]);
        equal([$reader->invalidateTags(['third0', 'unused']), hits($writer, $keys)], [true, 200]);
        equal([$writer->deleteItem('item1'), hits($reader, $keys)], [true, 199]);
        equal([$writer->invalidateTags(['all']), hits($reader, $keys)], [true, 0]);
    }
} finally {
    foreach ($connections as $connection) {
        $connection->config('SET', 'maxmemory-policy', $policy);
    }
}
