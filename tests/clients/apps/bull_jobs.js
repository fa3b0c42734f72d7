// Bull with retries, delays, priorities, global events, pausing and cleaning.
'use strict';
const assert = require('assert');
const Queue = require('bull');
const { address, fail, numbers, run, sleep, sorted, until } = require('./common');

const JOBS = 100;

run(async () => {
  const open = (number) => new Queue('squares', { redis: address(number) }).on('error', fail);
  const [queue, ...workers] = numbers(3).map(open);
  const [done, reported] = [[], []];
  queue.on('global:completed', (_, result) => reported.push(Number(result)));
  await queue.pause();
  for (const worker of workers) {
    worker.process(4, async (job) => {
      if (job.attemptsMade + 1 < job.opts.attempts) throw new Error('once');
      await job.progress(50);
      done.push(job.data.number);
      return job.data.number ** 2;
    });
  }
  const kinds = [{ attempts: 2, backoff: 20 }, { delay: 50 }, { priority: 3 }, { lifo: true }, {}];
  const jobs = await queue.addBulk(numbers(JOBS).map((number) => ({ data: { number }, opts: kinds[number % 5] })));
  await sleep(100);
  assert.deepStrictEqual(done, []);
  await queue.resume();

  await until(() => reported.length >= JOBS, 'all jobs');
  assert.deepStrictEqual(sorted(done), numbers(JOBS));
  assert.deepStrictEqual(sorted(reported), numbers(JOBS).map((number) => number ** 2));
  assert.strictEqual(await jobs[9].finished(), 81);
  const { completed, ...others } = await queue.getJobCounts();
  assert.deepStrictEqual([completed, Object.values(others).filter(Boolean)], [JOBS, []]);
  await sleep(5);
  assert.strictEqual((await queue.clean(0, 'completed', 40)).length, 40);
  await queue.obliterate();
  assert.strictEqual(await queue.client.exists(jobs.map((job) => queue.toKey(job.id))), 0);
});
