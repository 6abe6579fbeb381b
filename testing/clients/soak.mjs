// Runs BullMQ and expiring sessions on a cluster of its own, and kills one part every minute.
//
// It fails if an acknowledged job does not complete, or an acknowledged session cannot be read. A line for each minute shows
// whether throughput, memory and disk use level off. At the end it retries, cleans and obliterates many jobs that no frontend
// has in memory, which must cause no error.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { chmod, mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const VICTIMS = ["w1", "active", "w2-db", "standby", "w3", "active", "w4-db"];
/** Shorter and longer than the time after which a worker's share is copied to the others. */
const DOWN_MS = [2_000, 12_000];
const BATCH = 20;
const BACKLOG_MAX = 1_000;
const SESSION_CLIENTS = 4;
const SESSION_MS = 60_000;
const DRAIN_MS = 120_000;
const COLD_JOBS = 100_000;
const COLD_BATCH = 1_000;
const PAYLOAD = "x".repeat(200);

const [program, minutes] = [process.argv[2], Number(process.argv[3])];
const dir = await mkdtemp(join(tmpdir(), "tercet-soak-"));
// Under root, PostgreSQL runs as another user.
await chmod(dir, 0o711);
console.log(`the cluster is in ${dir}, which is kept if the run fails`);

/** @type {(file: string, ...args: string[]) => Promise<string>} */
const run = async (file, ...args) => (await promisify(execFile)(file, args)).stdout;
/** @type {(...args: string[]) => Promise<any>} */
const tercet = async (...args) => JSON.parse(await run(program, ...args, "--json", `--data-dir=${dir}/data`));

const options = ["--json", "--frontends=2", "--resp=127.0.0.1:0", "--rest=127.0.0.1:0", `--data-dir=${dir}/data`];
const up = spawn(program, ["up", ...options], { stdio: ["ignore", "pipe", "ignore"] });
process.on("exit", () => up.kill());
for await (const line of createInterface(up.stdout)) if (line.includes('"ready":true')) break;
up.stdout.resume();

/** `tercet status` exits with 1 while the frontend that it asks is starting. @type {() => Promise<any>} */
const status = () => tercet("status").catch((error) => JSON.parse(error.stdout));

/** @returns {Promise<{name: string, address: string}[]>} the active frontend and its standby, once nothing is amiss */
async function whole() {
  for (;;) {
    /** @type {{frontends: {name: string, address: string, ready: boolean}[], workers: {health: string, partitions: number}[], ring: any, partitions: any}} */
    const { frontends, workers, ring, partitions } = await status();
    const allServe = workers.every((worker) => worker.health === "alive" && worker.partitions > 0);
    const allReady = frontends.filter(({ ready }) => ready).length === 2;
    if (allServe && allReady && !ring.change && !partitions.under_replicated) return frontends;
    await setTimeout(500);
  }
}

const sentinels = (await whole()).map(({ address }) => ({ host: "127.0.0.1", port: Number(address.split(":")[1]) }));
const counts = { jobs: 0, repeats: 0, sessions: 0, errors: 0 };
const countError = () => void counts.errors++;
const connect = () => new Redis({ sentinels, name: "tercet", maxRetriesPerRequest: null }).on("error", countError);
let isDone = false;

/** @type {<T>(attempt: () => Promise<T>) => Promise<T>} */
async function insist(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch {
      countError();
      await setTimeout(50);
    }
  }
}

/** The ids of jobs that have not run yet. @type {Set<string | undefined>} */
const waiting = new Set();
const queue = new Queue("soak", { connection: connect() }).on("error", countError);

/** @returns {Promise<void>} */
async function produce() {
  for (let next = 0; !isDone; ) {
    if (waiting.size >= BACKLOG_MAX) {
      await setTimeout(10);
      continue;
    }
    const ids = Array.from({ length: BATCH }, () => `job-${next++}`);
    ids.forEach((id) => waiting.add(id));
    const jobs = ids.map((jobId) => ({ name: "job", data: PAYLOAD, opts: { jobId, removeOnComplete: 1_000 } }));
    await insist(() => queue.addBulk(jobs));
  }
}

/** @type {(job: import("bullmq").Job) => Promise<unknown>} */
const work = async (job) => counts[waiting.delete(job.id) ? "jobs" : "repeats"]++;
for (let n = 0; n < 2; n++) {
  new Worker(queue.name, work, { connection: connect(), concurrency: 16, maxStalledCount: 100 }).on("error", countError);
}

/** @type {(client: number) => Promise<void>} */
async function keepSessions(client) {
  const redis = connect();
  /** Read back half way through their life, so that kills fall in between. @type {[string, number][]} */
  const unread = [];
  for (let n = 0; !isDone; n++) {
    const [key, end] = [`session:${client}:${n}`, Date.now() + SESSION_MS];
    await insist(async () => {
      const replies = await redis.multi().hset(key, { key, data: PAYLOAD }).pexpireat(key, end).exec();
      assert(replies?.every(([error]) => !error));
    });
    counts.sessions++;
    unread.push([key, end]);
    while (unread.length > 0 && unread[0][1] - Date.now() < SESSION_MS / 2) {
      const [[old, oldEnd]] = unread.splice(0, 1);
      const found = await insist(() => redis.hget(old, "key"));
      assert(found === old || Date.now() >= oldEnd, `${old} is lost`);
    }
  }
}

/** @type {(pid: number) => Promise<number>} */
const residentMiB = async (pid) => Number(/VmRSS:\s*(\d+)/.exec(await readFile(`/proc/${pid}/status`, "utf8"))?.[1]) >> 10;

/** @returns {Promise<number[]>} the memory of the largest frontend and worker, and the size of all tables, in MiB */
async function usage() {
  /** @type {{kind: string, pid: number}[]} */
  const parts = await tercet("node", "list");
  /** @type {(wanted: string) => Promise<number>} */
  const largest = async (wanted) =>
    Math.max(...(await Promise.all(parts.filter(({ kind }) => kind === wanted).map(({ pid }) => residentMiB(pid)))));
  // Files may go away meanwhile, which `du` takes for an error.
  const disk = await run("du", "-sm", "--exclude=pg_wal", `${dir}/data/databases`).catch((error) => error.stdout);
  return [await largest("frontend"), await largest("worker"), parseInt(disk)];
}

const load = Promise.all([produce(), ...Array.from({ length: SESSION_CLIENTS }, (_, n) => keepSessions(n))]);
const columns = ["minute", "killed", "jobs/s", "sessions/s", "repeats", "errors", "frontend MiB", "worker MiB", "tables MiB"];
/** @type {(cells: unknown[]) => void} */
const show = (cells) => console.log(cells.map((cell) => String(cell).padStart(13)).join(""));
show(columns);
const begun = Date.now();
for (let round = 0; Date.now() - begun < minutes * 60_000; round++) {
  const [before, roundBegun, roundOver] = [{ ...counts }, Date.now(), setTimeout(60_000)];
  const [active, standby] = await whole();
  const role = VICTIMS[round % VICTIMS.length];
  const victim = { active: active.name, standby: standby.name }[role] ?? role;
  await tercet("node", "kill", victim);
  await setTimeout(DOWN_MS[round % DOWN_MS.length]);
  await tercet("node", "start", victim);
  await whole();
  await roundOver;
  /** @type {(name: keyof typeof counts) => number} */
  const added = (name) => counts[name] - before[name];
  const rates = [added("jobs"), added("sessions")].map((count) => Math.round((1000 * count) / (Date.now() - roundBegun)));
  show([Math.round((Date.now() - begun) / 60_000), role, ...rates, added("repeats"), added("errors"), ...(await usage())]);
}
isDone = true;
await load;

const deadline = Date.now() + DRAIN_MS;
while ((await queue.getJobCountByTypes("waiting", "active", "delayed")) > 0 && Date.now() < deadline) await setTimeout(100);
assert.deepEqual([...waiting], [], "acknowledged jobs have not run");
assert.equal(await queue.getJobCountByTypes("waiting", "active", "delayed", "failed"), 0, "jobs have not completed");
console.log(`all ${counts.jobs} jobs completed, ${counts.repeats} ran again; none of ${counts.sessions} sessions was lost`);

/** Both frontends restart, so that neither has a job in memory. @returns {Promise<void>} */
async function cool() {
  for (const { name } of await whole()) {
    await tercet("node", "kill", name);
    await tercet("node", "start", name);
    await whole();
  }
}

/** Nothing is tried again here, so any error ends the run. @type {(what: string, action: (cold: Queue) => Promise<unknown>, producesTo: string) => Promise<void>} */
async function onColdJobs(what, action, producesTo) {
  await cool();
  const [cold, producer] = ["cold", producesTo].map((name) => new Queue(name, { connection: connect() }).on("error", countError));
  const began = Date.now();
  let isOver = false;
  const keepAdding = async () => {
    for (; !isOver; await setTimeout(50)) await producer.add("job", PAYLOAD, { delay: 86_400_000 });
  };
  await Promise.all([action(cold).then(() => (isOver = true)), keepAdding()]);
  console.log(`${what} of ${COLD_JOBS} cold jobs took ${Date.now() - began} ms`);
}

const filler = new Queue("cold", { connection: connect() }).on("error", countError);
/** @returns {Promise<void>} */
async function fill() {
  const jobs = Array.from({ length: COLD_BATCH }, () => ({ name: "job", data: PAYLOAD }));
  for (let added = 0; added < COLD_JOBS; added += COLD_BATCH) await filler.addBulk(jobs);
}

/** Lets a worker bring all waiting jobs into this state. @type {(state: "failed" | "completed") => Promise<void>} */
async function finishAs(state) {
  const finish = async () => assert(state === "completed", "this job is meant to fail");
  const worker = new Worker(filler.name, finish, { connection: connect(), concurrency: 64 }).on("error", countError);
  while ((await filler.getJobCountByTypes("wait", "active")) > 0) await setTimeout(500);
  await worker.close();
  assert.equal(await filler.getJobCountByTypes(state), COLD_JOBS);
}

await fill();
await finishAs("failed");
await onColdJobs("the retry", (cold) => cold.retryJobs({ count: 10_000 }), "cold");
await finishAs("completed");
await onColdJobs("the cleaning", async (cold) => assert.equal((await cold.clean(0, 0, "completed")).length, COLD_JOBS), "cold");
await fill();
await onColdJobs("the obliteration", (cold) => cold.obliterate({ count: 10_000 }), queue.name);
assert.deepEqual(await connect().keys("bull:cold:[0-9]*"), [], "jobs are left");

up.kill();
await once(up, "exit");
await rm(dir, { recursive: true });
process.exit();
