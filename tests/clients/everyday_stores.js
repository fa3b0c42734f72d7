// connect-redis and cache-manager outlive a kill, as everyday.py describes it; redis_js.js has their other work.
// Usage: node everyday_stores.js PORT
'use strict';
const assert = require('assert');
const { once } = require('events');
const { setTimeout: sleep } = require('timers/promises');
const { createClient } = require('redis');
// It exports only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(require.resolve('./connect-redis', { paths: require.resolve.paths('connect-redis') }));
const { createCache } = require('cache-manager');
const { Keyv } = require('keyv');
const { default: KeyvRedis } = require('@keyv/redis');

async function main() {
  const url = `redis://127.0.0.1:${process.argv[2]}`;
  const client = await createClient({ url }).on('error', () => {}).connect();
  const sessions = new RedisStore({ client });
  const cache = createCache({ stores: [new Keyv({ store: new KeyvRedis(url) }).on('error', () => {})] });
  await sessions.set('one', { cookie: {}, lasting: 'yes' });
  await cache.set('lasting', 'yes');
  console.log('kill');
  await once(process.stdin, 'data');
  // It takes a broken connection for a miss.
  while ((await cache.get('after')) !== 'yes') await Promise.all([cache.set('after', 'yes'), sleep(50)]);
  const lasting = (await cache.get('lasting')) ?? 'none';
  assert.strictEqual((await sessions.get('one'))?.lasting ?? 'none', lasting);
  console.log(lasting);
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
