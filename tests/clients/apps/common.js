// What the programs for Node.js share. Their arguments are three URLs; see applications.py.
'use strict';
const { setTimeout: sleep } = require('timers/promises');

// Seconds that anything may take: only a failure waits so long.
const PATIENCE = 15;
const urls = process.argv.slice(2, 5);
const numbers = (count) => Array.from({ length: count }, (_, number) => number);
const sorted = (list) => [...list].sort((one, other) => one - other);

function address(number) {
  const url = new URL(urls[number]);
  return { host: url.hostname, port: Number(url.port), db: Number(url.pathname.slice(1)) };
}

async function until(holds, what) {
  const deadline = Date.now() + 1000 * PATIENCE;
  while (!(await holds())) {
    if (Date.now() > deadline) throw new Error(`not within ${PATIENCE} s: ${what}`);
    await sleep(20);
  }
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

// The exit code is 0 only if `main` returns, not if Node.js runs out of work before that.
function run(main) {
  process.exitCode = 1;
  main().then(() => process.exit(0), fail);
}

module.exports = { address, fail, numbers, run, sleep, sorted, until };
