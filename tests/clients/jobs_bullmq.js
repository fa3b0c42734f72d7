// BullMQ with retries, delays, priorities, a flow, events and a backlog. Usage: node jobs_bullmq.js URL URL URL
'use strict';
const assert = require('assert');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');

const JOBS = 120;
// Its scripts promote and remove a thousand jobs at a time.
const BACKLOG = 2500;
const options = (number) => ({ connection: { url: process.argv[2 + number] } });
const numbers = (count) => Array.from({ length: count }, (_, number) => number);
const sorted = (list) => [...list].sort((one, other) => one - other);

async function main() {
  const [done, failed, told] = [[], [], []];
  async function square(job) {
    if (job.name === 'sum') return Object.values(await job.getChildrenValues()).reduce((sum, it) => sum + it);
    if (job.attemptsMade + 1 < job.opts.attempts) {
      failed.push(job.data);
      throw new Error('once');
    }
    await job.updateProgress(50);
    done.push(job.data);
    return job.data * job.data;
  }
  const queue = new Queue('squares', options(2));
  const events = new QueueEvents('squares', { ...options(1), lastEventId: '0' });
  const workers = [0, 1].map((number) => new Worker('squares', square, { ...options(number), concurrency: 4 }));
  const flows = new FlowProducer(options(0));
  const parts = [queue, events, flows, ...workers];
  parts.forEach((part) => part.on('error', fail));
  const allTold = new Promise((resolve) => {
    events.on('completed', ({ returnvalue }) => told.push(returnvalue) === JOBS + 3 && resolve());
  });

  const kinds = [{ attempts: 2, backoff: 20 }, { delay: 50 }, { priority: 3 }, { lifo: true }, {}, {}];
  await Promise.all(numbers(JOBS).map((number) => queue.add('square', number, kinds[number % kinds.length])));
  const children = [JOBS, JOBS + 1].map((data) => ({ name: 'square', queueName: 'squares', data }));
  await flows.add({ name: 'sum', queueName: 'squares', children });
  await allTold;

  const squares = numbers(JOBS + 2).map((number) => number * number);
  assert.deepStrictEqual(sorted(told), [...squares, squares[JOBS] + squares[JOBS + 1]]);
  await Promise.all(workers.map((worker) => worker.close()));
  assert.deepStrictEqual(sorted(done), numbers(JOBS + 2));
  assert.deepStrictEqual(sorted(failed), numbers(JOBS).filter((number) => number % kinds.length === 0));
  const { completed, ...others } = await queue.getJobCounts();
  assert.deepStrictEqual([completed, Object.values(others).filter(Boolean)], [JOBS + 3, []]);
  assert.ok((await queue.trimEvents(10)) > 0);
  await queue.obliterate();
  assert.strictEqual(await queue.getCompletedCount(), 0);
  await backlog();
  process.exit(0);
}

// Delayed jobs that are all due when the first worker comes, while further ones are added. Most are left waiting.
async function backlog() {
  const queue = new Queue('backlog', options(0));
  const job = (number, opts) => ({ name: 'late', data: { number, text: 'x'.repeat(1500) }, opts });
  for (let first = 0; first < BACKLOG; first += 500) {
    await queue.addBulk(numbers(500).map((it) => job(first + it, { delay: 1000, timestamp: Date.now() - 60000 })));
  }
  assert.strictEqual(await queue.getDelayedCount(), BACKLOG);
  const done = [];
  let enoughDone;
  const finished = new Promise((resolve) => (enoughDone = resolve));
  const work = async ({ data }) => void (done.push(data.number) === JOBS && enoughDone());
  const workers = [1, 2].map((number) => new Worker('backlog', work, options(number)));
  [queue, ...workers].forEach((part) => part.on('error', fail));
  for (const number of numbers(JOBS)) await queue.addBulk([job(BACKLOG + number)]);
  await finished;
  await Promise.all(workers.map((worker) => worker.close()));
  const { completed, waiting, ...others } = await queue.getJobCounts();
  assert.deepStrictEqual([completed, Object.values(others).filter(Boolean)], [done.length, []]);
  const left = [];
  for (let first = 0; first < waiting; first += 250) left.push(...(await queue.getWaiting(first, first + 249)));
  assert.deepStrictEqual(sorted([...done, ...left.map(({ data }) => data.number)]), numbers(BACKLOG + JOBS));
  await queue.obliterate();
  const client = await queue.getBackend().client;
  assert.strictEqual(await client.exists(numbers(BACKLOG + JOBS).map((it) => queue.toKey(String(it + 1)))), 0);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

main().catch(fail);
