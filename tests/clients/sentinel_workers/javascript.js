// The worker of sentinel.py for ioredis or node-redis.
'use strict';
const { readFileSync } = require('fs');
const { createInterface } = require('readline');
const { setTimeout: sleep } = require('timers/promises');

const library = process.argv[2];
const { ports, username, password, ca } = JSON.parse(process.argv[3]);
const sentinels = ports.map((port) => ({ host: '127.0.0.1', port }));
const tls = { ca: readFileSync(ca) };
const ignore = () => {};

// Each returns the clients for writes and for reads.
const connectors = {
  async ioredis() {
    const Redis = require('ioredis');
    const options = {
      sentinels,
      name: 'mymaster',
      username,
      password,
      tls,
      enableTLSForSentinelMode: true,
      sentinelUsername: username,
      sentinelPassword: password,
      sentinelTLS: tls,
      sentinelCommandTimeout: 1000,
      connectTimeout: 1000,
      socketTimeout: 1000,
      failoverDetector: true,
    };
    return ['master', 'slave'].map((role) => new Redis({ ...options, role }).on('error', ignore));
  },
  async 'node-redis'() {
    const socket = { tls: true, ...tls, connectTimeout: 1000 };
    const client = require('redis').createSentinel({
      name: 'mymaster',
      sentinelRootNodes: sentinels,
      replicaPoolSize: 1,
      nodeClientOptions: { username, password, socket },
      sentinelClientOptions: { username, password, socket: { ...socket, socketTimeout: 1000 }, pingInterval: 300 },
    });
    await client.on('error', ignore).connect();
    return [client, client];
  },
};

async function main() {
  // node-redis reports failed attempts there, and the output is for sentinel.py.
  console.log = ignore;
  const [master, replica] = await connectors[library]();
  async function succeeds(step) {
    await master.set(library, step);
    return (await replica.get(library)) === step;
  }
  for await (const step of createInterface({ input: process.stdin })) {
    while (!(await succeeds(step).catch(ignore))) await sleep(100);
    process.stdout.write(`${step}\n`);
  }
  process.exit(0);
}

main();
