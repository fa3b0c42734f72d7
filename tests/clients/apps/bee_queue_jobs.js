// Bee-Queue with retries, delays, results by pub/sub, and the recovery of a stalled job.
'use strict';
const assert = require('assert');
const Queue = require('bee-queue');
const { address, fail, numbers, run, sorted, until } = require('./common');

const JOBS = 100;
const open = (name, number, settings) => new Queue(name, { redis: address(number), ...settings }).on('error', fail);

run(async () => {
  const queue = open('squares', 0, { isWorker: false, activateDelayedJobs: true, delayedDebounce: 20 });
  const [done, reported] = [[], []];
  queue.on('job succeeded', (_, result) => reported.push(result));
  await queue.ready();
  for (const number of [1, 2]) {
    open('squares', number).process(4, async (job) => {
      if (job.options.retries) throw new Error('once');
      done.push(job.data.number);
      return job.data.number ** 2;
    });
  }
  const kinds = [(job) => job.retries(1), (job) => job.delayUntil(Date.now() + 100), (job) => job];
  const errors = await queue.saveAll(numbers(JOBS).map((number) => kinds[number % 3](queue.createJob({ number }))));
  assert.deepStrictEqual([...errors.values()], []);
  await until(() => reported.length >= JOBS, 'all jobs');
  assert.deepStrictEqual(sorted(done), numbers(JOBS));
  assert.deepStrictEqual(sorted(reported), numbers(JOBS).map((number) => number ** 2));
  const health = { waiting: 0, active: 0, succeeded: JOBS, failed: 0, delayed: 0, newestJob: JOBS };
  assert.deepStrictEqual(await queue.checkHealth(), health);
  await queue.destroy();
  assert.strictEqual((await queue.checkHealth()).succeeded, 0);

  // A job that a worker has taken and never reports on.
  const stalling = open('stalling', 1, { stallInterval: 50 });
  await stalling.createJob({}).save();
  await new Promise((taken) => stalling.client.rpoplpush(stalling.toKey('waiting'), stalling.toKey('active'), taken));
  await until(async () => (await stalling.checkStalledJobs()) === 1, 'the stalled job');
  const { waiting, active } = await stalling.checkHealth();
  assert.deepStrictEqual([waiting, active], [1, 0]);
});
