// Adds BullMQ jobs to a queue in database 1, from 10 connections with 5 requests in flight each.
//
//     node benches/add_jobs.js PORT COUNT

const { Queue } = require("bullmq");

const CONNECTIONS = 10;
const IN_FLIGHT = 5;

async function main(port, count) {
  const connection = { host: "127.0.0.1", port, db: 1 };
  const queues = Array.from({ length: CONNECTIONS }, () => new Queue("bench", { connection }));
  const before = await queues[0].getWaitingCount();
  let left = count;
  const add = async (queue) => {
    while (left-- > 0) await queue.add("mail", { to: "user@example.com", text: "x".repeat(100) });
  };
  await Promise.all(queues.flatMap((queue) => Array.from({ length: IN_FLIGHT }, () => add(queue))));
  const added = (await queues[0].getWaitingCount()) - before;
  if (added !== count) throw new Error(`the queue has ${added} of ${count} new jobs`);
  await Promise.all(queues.map((queue) => queue.close()));
}

main(Number(process.argv[2]), Number(process.argv[3]));
