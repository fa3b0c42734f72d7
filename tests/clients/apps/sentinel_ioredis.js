// The ioredis half of sentinel_failover.py. It prints its master's port, writes until a line on its input reports
// the kill, writes some more, checks all acknowledged writes, and prints its master's port again.
'use strict';
const assert = require('assert');
const Redis = require('ioredis');
const { address, numbers, run, sleep } = require('./common');

const WRITES = 100;
const FAILOVER_MS = 30000;

run(async () => {
  const sentinels = numbers(3).map(address).map(({ host, port }) => ({ host, port }));
  const client = new Redis({ sentinels, name: 'mymaster', failoverDetector: true });
  client.on('error', (error) => console.error(`ioredis: ${error.message}`));
  let acknowledged = 0;
  // Repeats the write until it is acknowledged, as an application does during a failover.
  async function write() {
    const deadline = Date.now() + FAILOVER_MS;
    for (;;) {
      try {
        await client.set(`ioredis:${acknowledged}`, acknowledged);
        return acknowledged++;
      } catch (error) {
        if (Date.now() > deadline) throw error;
        await sleep(50);
      }
    }
  }
  let isKilled = false;
  process.stdin.once('data', () => (isKilled = true));
  while (acknowledged < WRITES) await write();
  console.log(String(client.stream.remotePort));
  while (!isKilled) await write();
  const end = acknowledged + WRITES;
  while (acknowledged < end) await write();
  const values = await Promise.all(numbers(end).map((number) => client.get(`ioredis:${number}`)));
  assert.deepStrictEqual(values, numbers(end).map(String));
  console.log(String(client.stream.remotePort));
});
