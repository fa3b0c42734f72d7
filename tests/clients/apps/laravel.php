<?php
// Laravel's cache with tags and locks, its rate limiters, and its queue.

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

require __DIR__ . '/common.php';
load('Illuminate/Cache', 'Illuminate/Events', 'Illuminate/Queue', 'Illuminate/Redis');

$container = new Container();
$redis = new RedisManager($container, 'phpredis', ['a' => ['url' => $argv[1]], 'b' => ['url' => $argv[2]]]);
[$cache, $other] = array_map(fn ($name) => new Repository(new RedisStore($redis, 'shop', $name)), ['a', 'b']);

$pages = array_combine(array_map(fn ($it) => "page$it", range(1, 200)), array_map(fn ($it) => [$it], range(1, 200)));
equal($cache->putMany($pages, 600), true);
equal($other->many(array_keys($pages)), $pages);
equal([$cache->add('new', 'first', 600), $other->add('new', 'second', 600)], [true, false]);
equal($other->remember('new', 600, fn () => 'third'), 'first');
equal([$cache->increment('hits', 5), $other->decrement('hits')], [5, 4]);
$cache->tags(['people', 'authors'])->put('ann', 'Ann', 600);
$cache->tags(['people'])->forever('bob', 'Bob');
$other->tags(['authors'])->flush();
equal([$cache->tags(['people', 'authors'])->get('ann'), $cache->tags(['people'])->get('bob')], [null, 'Bob']);
[$lock, $rival] = [$cache->lock('report', 60), $other->lock('report', 60)];
equal([$lock->get(), $rival->get(), $rival->release()], [true, false, false]);
equal([$lock->release(), $rival->get()], [true, true]);

$limiters = [new RateLimiter($cache), new RateLimiter($other)];
$allowed = [true, true, true, false, false];
equal(array_map(fn ($it) => $limiters[$it % 2]->attempt('login', 3, fn () => true), range(0, 4)), $allowed);
$try = fn ($limiter, $work) => $limiter->block(0)->then($work, fn () => false);
$throttle = fn () => $try($redis->connection('a')->throttle('mail')->allow(3)->every(60), fn () => true);
equal(array_map($throttle, range(0, 4)), $allowed);
// Names have a tag, as Laravel's documentation asks for clusters.
$funnel = fn ($work) => $try($redis->connection('b')->funnel('{export}')->limit(2), $work);
equal($funnel(fn () => [$funnel(fn () => [$funnel(fn () => true)])]), [[false]]);

[$producer, $worker] = array_map(fn ($name) => new RedisQueue($redis, '{default}', $name, 60, 1), ['a', 'b']);
$producer->setContainer($container);
$worker->setContainer($container);
$producer->bulk(array_fill(0, 10, 'Bulk'), ['number' => 0]);
foreach (range(1, 150) as $number) {
    $data = ['number' => $number];
    $number <= 30 ? $producer->push('Mail', $data) : $producer->later(-1, 'Mail', $data);
}
$producer->later(3600, 'Mail', ['number' => -1]);
equal($worker->size(), 161);
$done = [];
while (count($done) < 160 && $job = $worker->pop()) {
    $number = $job->payload()['data']['number'];
    if ($number % 10 === 7 && $job->attempts() === 1) {
        $job->release(0);
    } else {
        $done[] = $number;
        $job->delete();
    }
}
sort($done);
equal($done, [...array_fill(0, 10, 0), ...range(1, 150)]);
equal([$producer->size(), $producer->clear('{default}'), $worker->size()], [1, 1, 0]);

equal([$cache->flush(), $other->get('new')], [true, null]);
