// What users of ioredis and node-redis do; everyday.py says how it is run.
// Usage: node everyday.js ioredis|node-redis PORT plain|slots
'use strict';
const assert = require('assert');
const { once } = require('events');
const { setTimeout: sleep } = require('timers/promises');

const [name, port, mode] = process.argv.slice(2);
const bySlots = mode === 'slots';
const url = `redis://127.0.0.1:${port}`;
const ignore = () => {};

// A client, a subscriber, and the calls that differ between the two libraries.
const libraries = {
  async ioredis() {
    const Redis = require('ioredis');
    const connect = () => (bySlots ? new Redis.Cluster([url]) : new Redis(url)).on('error', ignore);
    const [client, subscriber] = [connect(), connect()];
    return {
      client,
      transaction: async () => (await client.multi().set('n', '1').incr('n').exec()).map(([error, it]) => error ?? it),
      setFor: (key, millis) => client.set(key, 'v', 'PX', millis),
      scans: (match) => (bySlots ? client.nodes('master') : [client]).map((node) => node.scanStream({ match })),
      subscribe: (channel, hear) => subscriber.on('message', (_, message) => hear(message)).subscribe(channel),
    };
  },
  async 'node-redis'() {
    const { createClient, createCluster } = require('redis');
    const create = () => (bySlots ? createCluster({ rootNodes: [{ url }] }) : createClient({ url }));
    const connect = () => create().on('error', ignore).connect();
    const [client, subscriber] = [await connect(), await connect()];
    return {
      client,
      transaction: () => client.multi().set('n', '1').incr('n').exec(),
      setFor: (key, millis) => client.set(key, 'v', { PX: millis }),
      async scans(MATCH) {
        const nodes = bySlots ? await Promise.all(client.masters.map((node) => client.nodeClient(node))) : [client];
        return nodes.map((node) => node.scanIterator({ MATCH }));
      },
      subscribe: (channel, hear) => subscriber.subscribe(channel, hear),
    };
  },
};

async function main() {
  const { client, transaction, setFor, scans, subscribe } = await libraries[name]();
  const keys = Array.from({ length: 500 }, (_, i) => `key:${i}`).sort();
  await Promise.all(keys.map((key) => client.set(key, key)));
  assert.deepStrictEqual(await Promise.all(keys.map((key) => client.get(key))), keys);
  assert.deepStrictEqual(await transaction(), ['OK', 2]);

  await Promise.all([setFor('long', 900000), setFor('brief', 20)]);
  await sleep(100);
  assert.ok((await client.ttl('long')) > 600);
  assert.strictEqual(await client.get('brief'), null);

  const found = [];
  for (const scan of await scans('key:*')) for await (const some of scan) found.push(...some);
  assert.deepStrictEqual([...new Set(found)].sort(), keys);

  let heard;
  await subscribe('news', (message) => (heard = message));
  await client.publish('news', 'before');
  while (heard !== 'before') await sleep(10);

  await client.set('lasting', 'yes');
  console.log('kill');
  await once(process.stdin, 'data');
  // Both subscribe again by themselves.
  while (heard !== 'after') await Promise.all([client.publish('news', 'after'), sleep(50)]);
  console.log((await client.get('lasting')) ?? 'none');
  process.exit(0);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
