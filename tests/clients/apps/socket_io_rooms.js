// Two Socket.IO servers, joined by the Redis adapter. With three nodes, each is connected to another one.
'use strict';
const assert = require('assert');
const { once } = require('events');
const http = require('http');
const { createAdapter } = require('@socket.io/redis-adapter');
const Redis = require('ioredis');
const { Server } = require('socket.io');
const { io: connect } = require('socket.io-client');
const { address, fail, numbers, run, until } = require('./common');

// A server with one client.
async function start(number) {
  const [publisher, subscriber] = numbers(2).map(() => new Redis(address(number)).on('error', fail));
  const listener = http.createServer().listen(0, '127.0.0.1');
  await once(listener, 'listening');
  const server = new Server(listener, { adapter: createAdapter(publisher, subscriber) });
  server.on('connection', (socket) => socket.join(`room${number}`));
  server.on('name', (reply) => reply(`server${number}`));
  // Its reply follows those of the adapter's subscriptions.
  await subscriber.ping();
  const client = connect(`http://127.0.0.1:${listener.address().port}`, { transports: ['websocket'] });
  const received = [];
  client.on('news', (news) => received.push(news)).on('poll', (reply) => reply(number));
  await once(client, 'connect');
  return { server, client, received };
}

run(async () => {
  const [one, other] = await Promise.all([start(0), start(1)]);
  numbers(50).forEach((number) => one.server.emit('news', number));
  one.server.to('room1').emit('news', 'private');
  one.server.emit('news', 'last');
  await until(() => one.received.includes('last') && other.received.includes('last'), 'the broadcasts');
  assert.deepStrictEqual(one.received, [...numbers(50), 'last']);
  assert.deepStrictEqual(other.received, [...numbers(50), 'private', 'last']);

  // The adapter counts the servers that must reply with PUBSUB NUMSUB.
  const ids = async (sockets) => (await sockets.fetchSockets()).map(({ id }) => id).sort();
  for (const { server } of [one, other]) {
    assert.deepStrictEqual(await ids(server), [one.client.id, other.client.id].sort());
  }
  assert.deepStrictEqual(await ids(one.server.in('room1')), [other.client.id]);
  assert.deepStrictEqual(await one.server.serverSideEmitWithAck('name'), ['server1']);
  assert.deepStrictEqual((await one.server.timeout(5000).emitWithAck('poll')).sort(), [0, 1]);
  one.server.in('room1').disconnectSockets();
  await until(() => other.client.disconnected, 'the disconnection');
  assert.deepStrictEqual(await ids(other.server), [one.client.id]);
});
