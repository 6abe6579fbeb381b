// Adds jobs to a BullMQ queue and works them off, until the process is killed. Completed jobs are removed.
//
// The first line of the output is "ready". Each further line is either the number of milliseconds from
// a job's creation to its completion, or the text of an error.

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const WORKERS = 4;
const CONCURRENCY = 25;
const BATCH = 100;
// The producer pauses while this many jobs are unfinished, so that the queue stays short.
const UNFINISHED_MAX = 500;
const PRINT_EVERY_MS = 50;

const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });
const queue = new Queue("lasting", { connection });
let unfinished = 0;
let wakeProducer = () => {};
let output = "";

function completed(job) {
  output += `${Math.max(0, Date.now() - job.timestamp)}\n`;
  if (--unfinished < UNFINISHED_MAX) wakeProducer();
}

function failed(error) {
  output += `${String(error).replaceAll("\n", " ")}\n`;
}

const workers = Array.from({ length: WORKERS }, () =>
  new Worker(queue.name, async () => {}, { connection: connection.duplicate(), concurrency: CONCURRENCY })
    .on("completed", completed)
    .on("error", failed),
);
await Promise.all([queue, ...workers].map((part) => part.waitUntilReady()));
console.log("ready");
setInterval(() => {
  process.stdout.write(output);
  output = "";
}, PRINT_EVERY_MS);

for (;;) {
  while (unfinished >= UNFINISHED_MAX) await new Promise((resolve) => (wakeProducer = resolve));
  unfinished += BATCH;
  const job = () => ({ name: "job", data: "x".repeat(100), opts: { removeOnComplete: true } });
  await queue.addBulk(Array.from({ length: BATCH }, job)).catch((error) => {
    unfinished -= BATCH;
    failed(error);
  });
}
