// Stores orders, enqueues a job in the transaction of each, and works the jobs off, until the process is killed.
// This is the load of the row outbox-jobs of tercet-bench.
//
//   node outbox_load.mjs none|pg-boss|graphile-worker|bullmq|stream WARM_UP_SECONDS
//
// DATABASE_URL names a PostgreSQL with the table `orders`, and REDIS_URL the Tercet that runs its outbox.
// The first line of the output is "ready", after the warm-up. Each further line is either the number of milliseconds
// from the start of a transaction to the run of its job, or the text of an error.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const PRODUCERS = 32;
const BATCH = 500;
// A worker of BullMQ fills its slots one by one before it runs a job, so several small ones do better than a large one.
const BULLMQ_WORKERS = 4;
const BULLMQ_CONCURRENCY = 25;
const PRINT_EVERY_MS = 50;
const FILLER = "x".repeat(100);

const [name, warmUpSeconds] = process.argv.slice(2);
const { DATABASE_URL: connectionString, REDIS_URL: redisUrl = "" } = process.env;
assert(connectionString);
// The producers pause while this many jobs are unfinished. pg-boss polls at most twice a second, so it needs more.
const UNFINISHED_MAX = name === "pg-boss" ? 10_000 : 1_000;

/** @typedef {{ began: number, filler: string }} Job */
/** @typedef {(sql: pg.Client, job: Job) => Promise<unknown>} Enqueue */

let unfinished = 0;
/** @type {((value?: unknown) => void)[]} */
const pausedProducers = [];
let output = "";

/** @param {Job} job */
function finish(job) {
  output += `${Math.max(0, Date.now() - job.began)}\n`;
  if (--unfinished < UNFINISHED_MAX) pausedProducers.shift()?.();
}

/** @param {unknown} error */
function fail(error) {
  // An error during the warm-up becomes the first line, which fails the measurement.
  console.log(String(error).replaceAll("\n", " "));
}

/**
 * Each function starts the workers of a queue, and returns the way to enqueue.
 * @type {Record<string, () => Promise<Enqueue>>}
 */
const QUEUES = {
  // No queue can be faster than the transactions without any job.
  async none() {
    return async (_, job) => finish(job);
  },

  // NOTIFY stays off, since it would make the producers commit one at a time.
  async "pg-boss"() {
    const { PgBoss } = await import("pg-boss");
    const boss = await new PgBoss({ connectionString }).on("error", fail).start();
    await boss.createQueue("mail");
    const options = { batchSize: BATCH, localConcurrency: 2, pollingIntervalSeconds: 0.5, burstWhenBatchFull: true };
    await boss.work("mail", options, async (/** @type {{ data: Job }[]} */ jobs) => jobs.forEach(({ data }) => finish(data)));
    return (sql, job) => boss.send("mail", job, { db: { executeSql: (text, values) => sql.query(text, values) } });
  },

  // These are the settings of its own benchmark, and a pause after a short fetch, which makes the batches larger.
  async "graphile-worker"() {
    const { Logger, run } = await import("graphile-worker");
    const localQueue = { size: BATCH, refetchDelay: { durationMs: 50, threshold: BATCH - 1 } };
    const worker = { connectionString, concurrentJobs: 24, maxPoolSize: 25, localQueue, completeJobBatchDelay: 0, failJobBatchDelay: 0 };
    const logger = new Logger(() => (level, message) => level === "error" && fail(message));
    await run({ logger, crontab: "", taskList: { mail: (job) => finish(/** @type {Job} */ (job)) }, preset: { worker } });
    return (sql, job) => sql.query({ name: "enqueue", text: "SELECT FROM graphile_worker.add_job('mail', $1)", values: [job] });
  },

  async bullmq() {
    const { Queue, Worker } = await import("bullmq");
    const { Redis } = await import("ioredis");
    const { outbox, transaction } = await import("./recipes/outbox/bullmq_outbox.mjs");
    for (let n = 0; n < BULLMQ_WORKERS; n++) {
      const connection = new Redis(redisUrl, { maxRetriesPerRequest: null });
      await new Worker("mail", async () => {}, { connection, concurrency: BULLMQ_CONCURRENCY })
        .on("completed", (job) => finish(job.data))
        .on("error", fail)
        .waitUntilReady();
    }
    const mail = new Queue("mail", outbox).on("error", fail);
    return (sql, job) => transaction.run(sql, () => mail.add("welcome", job, { removeOnComplete: true }));
  },

  // Like the two queues in PostgreSQL, a consumer group claims jobs in batches, and keeps each until it is done.
  async stream() {
    const { Redis } = await import("ioredis");
    const redis = new Redis(redisUrl);
    await redis.xgroup("CREATE", "mail", "workers", "$", "MKSTREAM");
    async function work() {
      for (;;) {
        const reply = await redis.xreadgroup("GROUP", "workers", "one", "COUNT", BATCH, "BLOCK", 0, "STREAMS", "mail", ">");
        const [[, entries]] = /** @type {[string, [string, string[]][]][]} */ (reply);
        const ids = entries.map(([id]) => id);
        await Promise.all([redis.xack("mail", "workers", ...ids), redis.xdel("mail", ...ids)]);
        for (const [, [, job]] of entries) finish(JSON.parse(job));
      }
    }
    work().catch(fail);
    const text = "SELECT tercet_outbox.send('XADD', 'mail', '*', 'job', $1)";
    return (sql, job) => sql.query({ name: "enqueue", text, values: [job] });
  },
};

/**
 * @param {pg.Client} sql
 * @param {Enqueue} enqueue
 */
async function produce(sql, enqueue) {
  for (;;) {
    while (unfinished >= UNFINISHED_MAX) await new Promise((resume) => pausedProducers.push(resume));
    unfinished++;
    const job = { began: Date.now(), filler: FILLER };
    await sql.query("BEGIN");
    await sql.query({ name: "order", text: "INSERT INTO orders (customer) VALUES ($1)", values: ["ada"] });
    await enqueue(sql, job);
    await sql.query("COMMIT");
  }
}

const enqueue = await QUEUES[name]();
const clients = Array.from({ length: PRODUCERS }, () => new pg.Client({ connectionString }));
await Promise.all(clients.map((sql) => sql.connect()));
for (const sql of clients) produce(sql, enqueue).catch(fail);
await sleep(1000 * Number(warmUpSeconds));
output = "";
console.log("ready");
setInterval(() => {
  process.stdout.write(output);
  output = "";
}, PRINT_EVERY_MS);
