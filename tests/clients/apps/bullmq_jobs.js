// BullMQ with retries, delays, priorities, deduplication, a flow, a scheduler and events.
'use strict';
const assert = require('assert');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
const { address, fail, numbers, run, sorted, until } = require('./common');

const JOBS = 100;
const options = (number) => ({ connection: address(number) });

run(async () => {
  const [done, reported] = [[], []];
  async function work(job) {
    if (job.name === 'sum') return Object.values(await job.getChildrenValues()).reduce((sum, it) => sum + it);
    if (job.attemptsMade + 1 < job.opts.attempts) throw new Error('once');
    done.push(job.data.number);
    return job.data.number ** 2;
  }
  const queue = new Queue('squares', options(0)).on('error', fail);
  const events = new QueueEvents('squares', { ...options(1), lastEventId: '0' }).on('error', fail);
  events.on('completed', ({ returnvalue }) => reported.push(returnvalue));
  const kinds = [{ attempts: 2, backoff: 20 }, { delay: 50 }, { priority: 3 }, { lifo: true }, {}];
  const job = (number, opts) => ({ name: 'square', queueName: 'squares', data: { number }, opts });
  const jobs = await queue.addBulk(numbers(JOBS).map((number) => job(number, kinds[number % 5])));
  for (const number of [JOBS, -1]) await queue.add('square', { number }, { deduplication: { id: 'once' } });
  const flows = new FlowProducer(options(2)).on('error', fail);
  await flows.add({ name: 'sum', queueName: 'squares', children: [job(JOBS + 1), job(JOBS + 2)] });
  const workers = [1, 2].map((it) => new Worker('squares', work, { ...options(it), concurrency: 4 }).on('error', fail));

  await until(() => reported.length >= JOBS + 4, 'all jobs');
  const squares = numbers(JOBS + 3).map((number) => number ** 2);
  assert.deepStrictEqual(sorted(reported), [...squares, squares[JOBS + 1] + squares[JOBS + 2]]);
  assert.deepStrictEqual(sorted(done), numbers(JOBS + 3));
  const { completed, ...others } = await queue.getJobCounts();
  assert.deepStrictEqual([completed, Object.values(others).filter(Boolean)], [JOBS + 4, []]);

  await queue.upsertJobScheduler('often', { every: 100, limit: 3 }, { data: { number: 2 } });
  await until(() => reported.length >= JOBS + 7, 'the scheduled jobs');
  assert.deepStrictEqual(reported.slice(JOBS + 4), [4, 4, 4]);
  await Promise.all(workers.map((worker) => worker.close()));
  await queue.obliterate();
  assert.strictEqual(await (await queue.getBackend().client).exists(jobs.map(({ id }) => queue.toKey(id))), 0);
});
