// rate-limiter-flexible: concurrent requests through three connections get exactly the allowed points.
'use strict';
const assert = require('assert');
const Redis = require('ioredis');
const { RateLimiterRedis, RateLimiterRes } = require('rate-limiter-flexible');
const { address, fail, numbers, run, sorted, until } = require('./common');

// The points that remain, or null if the request is limited.
async function consume(limiter, key) {
  try {
    return (await limiter.consume(key)).remainingPoints;
  } catch (rejection) {
    if (rejection instanceof RateLimiterRes) return null;
    throw rejection;
  }
}

run(async () => {
  const clients = numbers(3).map((number) => new Redis(address(number)).on('error', fail));
  const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 100, duration: 600 }));
  const remaining = await Promise.all(numbers(300).map((number) => consume(limiters[number % 3], 'ann')));
  assert.deepStrictEqual(sorted(remaining.filter((points) => points !== null)), numbers(100));
  const { consumedPoints, msBeforeNext } = await limiters[1].get('ann');
  assert.strictEqual(consumedPoints, 300);
  assert.ok(msBeforeNext > 500000 && msBeforeNext <= 600000, `${msBeforeNext} ms`);
  await limiters[2].reward('ann', 205);
  assert.strictEqual(await consume(limiters[0], 'ann'), 4);
  assert.strictEqual(await limiters[0].delete('ann'), true);
  assert.strictEqual(await consume(limiters[1], 'ann'), 99);

  await limiters[0].block('bob', 1);
  assert.strictEqual(await consume(limiters[1], 'bob'), null);
  await until(async () => (await consume(limiters[2], 'bob')) === 99, 'the end of the block');
});
