// Adds jobs to a BullMQ queue, or works them off, and prints how many seconds that took.

import assert from "node:assert/strict";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const WORKERS = 4;
const CONCURRENCY = 25;

const [phase, jobs] = [process.argv[2], Number(process.argv[3])];
assert(process.env.REDIS_URL);
const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });
const queue = new Queue("load", { connection });
const completedBefore = await queue.getCompletedCount();

/** @returns {Promise<unknown>} */
function add() {
  return queue.addBulk(Array.from({ length: jobs }, () => ({ name: "job", data: "x".repeat(100) })));
}

/** @returns {Promise<void>} */
function work() {
  return new Promise((resolve, reject) => {
    let left = jobs;
    for (let n = 0; n < WORKERS; n++) {
      new Worker(queue.name, async () => {}, { connection: connection.duplicate(), concurrency: CONCURRENCY })
        .on("completed", () => --left === 0 && resolve())
        .on("error", reject);
    }
  });
}

const begun = performance.now();
await (phase === "add" ? add() : work());
console.log((performance.now() - begun) / 1000);
assert.equal(phase === "add" ? await queue.count() : (await queue.getCompletedCount()) - completedBefore, jobs);
process.exit();
