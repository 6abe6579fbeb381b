// Adds jobs to a BullMQ queue and works them off, until the process is killed. Completed jobs are removed.
// STORE_URL names a Redis or a PostgreSQL, and BATCH is the number of jobs that are added in one call.
// RATE is the number of such calls in a second, or 0 for as many as the workers keep up with.
//
// The first line of the output is "ready". Each further line is either the number of milliseconds from
// a job's creation to its completion, or the text of an error.

import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker, createPostgresBackend, setDefaultBackendFactory } from "bullmq";
import { Redis } from "ioredis";

const WORKERS = 4;
const CONCURRENCY = 25;
const BATCH = Number(process.env.BATCH);
const RATE = Number(process.env.RATE);
// Single jobs come from several producers, as from the requests of a web server.
const PRODUCERS = BATCH === 1 ? 25 : 1;
// The producers pause while this many jobs are unfinished, so that the queue stays short.
const UNFINISHED_MAX = 500;
const PRINT_EVERY_MS = 50;

const url = process.env.STORE_URL;
const isPostgres = url.startsWith("postgres:");
if (isPostgres) setDefaultBackendFactory(createPostgresBackend);
const connect = () =>
  isPostgres ? { connectionString: url, migrate: true } : new Redis(url, { maxRetriesPerRequest: null });
const queue = new Queue("lasting", { connection: connect() });
await queue.waitUntilReady();
let unfinished = 0;
const pausedProducers = [];
let output = "";

function completed(job) {
  output += `${Math.max(0, Date.now() - job.timestamp)}\n`;
  if (--unfinished < UNFINISHED_MAX) pausedProducers.shift()?.();
}

function failed(error) {
  output += `${String(error).replaceAll("\n", " ")}\n`;
}

const workers = Array.from({ length: WORKERS }, () =>
  new Worker(queue.name, async () => {}, { connection: connect(), concurrency: CONCURRENCY })
    .on("completed", completed)
    .on("error", failed),
);
await Promise.all(workers.map((worker) => worker.waitUntilReady()));
console.log("ready");
setInterval(() => {
  process.stdout.write(output);
  output = "";
}, PRINT_EVERY_MS);

async function produce(_, producer) {
  const job = () => ({ name: "job", data: "x".repeat(100), opts: { removeOnComplete: true } });
  const begun = performance.now();
  for (let call = producer; ; call += PRODUCERS) {
    if (RATE > 0) await sleep(Math.max(0, begun + (1000 * call) / RATE - performance.now()));
    while (unfinished >= UNFINISHED_MAX) await new Promise((resume) => pausedProducers.push(resume));
    unfinished += BATCH;
    const jobs = Array.from({ length: BATCH }, job);
    const [{ name, data, opts }] = jobs;
    await (BATCH === 1 ? queue.add(name, data, opts) : queue.addBulk(jobs)).catch((error) => {
      unfinished -= BATCH;
      failed(error);
    });
  }
}

await Promise.all(Array.from({ length: PRODUCERS }, produce));
