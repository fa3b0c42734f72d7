// ioredis' Cluster and node-redis' createCluster with their default settings.
// Usage: node redis_cluster.js ioredis|node-redis COPIES PORT PID-OF-ANOTHER-NODE
'use strict';
const assert = require('assert');

const [name, copies, port, pid] = process.argv.slice(2);

// The few calls that differ between the two.
const clients = {
  async ioredis() {
    const { Cluster } = require('ioredis');
    const client = new Cluster([{ host: '127.0.0.1', port: Number(port) }]);
    client.on('error', () => {});
    await new Promise((resolve) => client.once('ready', resolve));
    return {
      nodes: () => client.nodes('master').length,
      set: (key, value) => client.set(key, value),
      get: (key) => client.get(key),
      mGet: (keys) => client.mget(keys),
      mSet: (pairs) => client.mset(pairs),
      // For keys of one slot, here and at Redis.
      pipeline: async (keys) => {
        const pipeline = client.pipeline();
        keys.forEach((key) => pipeline.get(key));
        return (await pipeline.exec()).map(([error, value]) => {
          assert.ifError(error);
          return value;
        });
      },
      subscribe: async (channel, hear) => {
        await client.subscribe(channel);
        client.on('message', (_, message) => hear(message));
      },
      // A connection that subscribes does nothing else.
      publish: (channel, message) => client.duplicate().publish(channel, message),
      close: () => client.disconnect(),
    };
  },
  async 'node-redis'() {
    const { createCluster } = require('redis');
    const client = createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] });
    client.on('error', () => {});
    await client.connect();
    return {
      nodes: () => client.masters.length,
      set: (key, value) => client.set(key, value),
      get: (key) => client.get(key),
      mGet: (keys) => client.mGet(keys),
      mSet: (pairs) => client.mSet(pairs),
      pipeline: (keys) => Promise.all(keys.map((key) => client.get(key))),
      subscribe: (channel, hear) => client.subscribe(channel, hear),
      publish: (channel, message) => client.publish(channel, message),
      close: () => client.destroy(),
    };
  },
};

async function oneDies(client) {
  const stored = [];
  let failures = 0;
  // Ends when so much time has passed without a failure.
  const writeFor = async (millis) => {
    const begun = Date.now();
    let lastFailure = begun;
    while (Date.now() < lastFailure + millis) {
      const keys = Array.from({ length: 20 }, (_, i) => `load:${stored.length + failures + i}`);
      const told = await Promise.allSettled(keys.map((key) => client.set(key, key)));
      told.forEach(({ status, reason }, i) => {
        if (status === 'fulfilled') {
          stored.push(keys[i]);
        } else {
          failures += 1;
          lastFailure = Date.now();
          assert.ok(lastFailure < begun + 20000, reason);
        }
      });
    }
    return lastFailure - begun;
  };
  assert.strictEqual(await writeFor(1000), 0);
  process.kill(Number(pid), 'SIGKILL');
  const refusedFor = await writeFor(3000);
  const found = await Promise.all(stored.map((key) => client.get(key)));
  const missing = found.filter((value) => value === null).length;
  if (copies > 1) assert.deepStrictEqual(found, stored);
  return `${stored.length} stored, ${failures} refused for ${refusedFor} ms, ${missing} missing`;
}

async function main() {
  const client = await clients[name]();
  const keys = Array.from({ length: 3000 }, (_, i) => `key:${i}`);
  await Promise.all(keys.map((key) => client.set(key, key)));
  assert.deepStrictEqual(await Promise.all(keys.map((key) => client.get(key))), keys);
  assert.strictEqual(client.nodes(), 3);
  await client.mSet({ '{user:7}:name': 'x', '{user:7}:cart': 'y' });
  const user = ['{user:7}:name', '{user:7}:cart', '{user:7}:no'];
  assert.deepStrictEqual(await client.mGet(user), ['x', 'y', null]);
  assert.deepStrictEqual(await client.pipeline(user), ['x', 'y', null]);
  const heard = new Promise((resolve) => client.subscribe('news', resolve).then(() => client.publish('news', 'text')));
  assert.strictEqual(await heard, 'text');
  console.log(`${name}, ${copies} copies: ${await oneDies(client)}`);
  client.close();
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
