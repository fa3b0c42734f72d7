// node-redis and ioredis, and what is built on them: connect-redis and cache-manager.
// Usage: node redis_js.js HOST:PORT
'use strict';
const assert = require('assert');
const { createClient } = require('redis');
const Redis = require('ioredis');
// It exports only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(require.resolve('./connect-redis', { paths: require.resolve.paths('connect-redis') }));
const { createCache } = require('cache-manager');
const { Keyv } = require('keyv');
const { default: KeyvRedis } = require('@keyv/redis');

const url = `redis://${process.argv[2]}`;

async function nodeRedis(RESP) {
  const client = await createClient({ url, RESP }).connect();
  await client.flushAll();
  await client.set('a', '1', { EX: 10 });
  assert.strictEqual(await client.incr('a'), 2);
  assert.deepStrictEqual(await client.mGet(['a', 'none']), ['2', null]);
  const answers = await client.multi().set('b', '1').get('b').incr('b').exec();
  assert.deepStrictEqual(answers, ['OK', '1', 2]);
  await Promise.all(Array.from({ length: 2000 }, (_, i) => client.set(`many:${i}`, `${i}`)));
  const keys = new Set();
  for await (const some of client.scanIterator({ MATCH: 'many:*', COUNT: 100 })) {
    some.forEach((key) => keys.add(key));
  }
  assert.strictEqual(keys.size, 2000);
  const subscriber = await client.duplicate().connect();
  const heard = new Promise((resolve) => subscriber.pSubscribe('news*', resolve));
  // Subscribed once this is answered.
  await subscriber.ping();
  await client.publish('news:today', 'text');
  assert.strictEqual(await heard, 'text');
  await subscriber.close();
  await client.close();
}

async function ioredis() {
  const client = new Redis(url);
  const pipeline = await client.pipeline().set('p', '1').incr('p').get('none').exec();
  assert.deepStrictEqual(pipeline, [[null, 'OK'], [null, 2], [null, null]]);
  const transaction = await client.multi().set('m', '1').get('m').exec();
  assert.deepStrictEqual(transaction, [[null, 'OK'], [null, '1']]);
  const value = Buffer.alloc(900 * 1000, 'ringlane');
  await client.setBuffer('large', value);
  assert.ok((await client.getBuffer('large')).equals(value));
  await client.quit();
}

async function sessions() {
  const client = await createClient({ url }).connect();
  const store = new RedisStore({ client, ttl: 5 });
  const ask = (name, ...words) =>
    new Promise((resolve, reject) => {
      store[name](...words, (error, answer) => (error ? reject(error) : resolve(answer)));
    });
  await ask('set', 'one', { cookie: {}, user: 7 });
  await ask('touch', 'one', { cookie: {} });
  assert.strictEqual((await ask('get', 'one')).user, 7);
  assert.deepStrictEqual([await ask('length'), await ask('ids')], [1, ['one']]);
  await ask('destroy', 'one');
  await ask('set', 'two', { cookie: {} });
  await ask('clear');
  assert.strictEqual(await ask('length'), 0);
  await client.close();
}

async function caches() {
  const store = new Keyv({ store: new KeyvRedis(url) });
  const cache = createCache({ stores: [store] });
  await cache.set('a', { list: [1] }, 1000);
  assert.deepStrictEqual(await cache.get('a'), { list: [1] });
  assert.strictEqual(await cache.wrap('b', () => 5, 1000), 5);
  await cache.mset([{ key: 'c', value: 1 }, { key: 'd', value: 2 }]);
  assert.deepStrictEqual(await cache.mget(['c', 'd']), [1, 2]);
  await cache.clear();
  assert.strictEqual(await cache.get('a'), undefined);
  await store.disconnect();
}

async function main() {
  await nodeRedis(2);
  await nodeRedis(3);
  await ioredis();
  await sessions();
  await caches();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
