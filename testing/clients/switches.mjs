// Runs the commands of docs/from-redis.md, and those for a second site in docs/followers.md, under BullMQ.
//
// It fails unless the last server of each walk-through has every acknowledged job as completed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { chmod, mkdtemp, rm, symlink } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

/** It only ends a run that hangs. */
const DEADLINE_MS = 300_000;
const JOBS_PER_STEP = 30;
const COPIED = "all keys are copied";

const dir = await mkdtemp(join(tmpdir(), "tercet-switches-"));
// Under root, PostgreSQL runs as another user.
await chmod(dir, 0o711);
await symlink(process.argv[2], join(dir, "tercet"));
console.log(`the clusters are in ${dir}, which is kept if the run fails`);
const env = { ...process.env, PATH: `${dir}:${process.env.PATH}`, TERCET_DATA_DIR: join(dir, "data"), TERCET_RESP: undefined };

/** A free port for each one in the manual. @type {Record<string, number>} */
const ports = {};
const holders = [];
for (const port of [6379, 6380, 6381, 6390, 6391, 8090, 8091]) {
  const holder = createServer().listen(0, "127.0.0.1");
  await once(holder, "listening");
  ports[port] = /** @type {import("node:net").AddressInfo} */ (holder.address()).port;
  holders.push(holder);
}
for (const holder of holders) await once(holder.close(), "close");

/** @type {(page: string, heading: string) => string[]} */
function blocks(page, heading) {
  const text = readFileSync(new URL(`../../docs/${page}.md`, import.meta.url), "utf8");
  const section = text.split(/^#+ /m).find((it) => it.startsWith(heading)) ?? "";
  const found = [...section.matchAll(/^```sh\n(.*?)\n```/gms)].map((match) => match[1]);
  assert(found.length > 0, `${page} has no example under ${heading}`);
  return found;
}

/** @type {(what: string, isSo: () => boolean | Promise<boolean>) => Promise<void>} */
async function until(what, isSo) {
  for (const end = Date.now() + DEADLINE_MS; !(await isSo()); await setTimeout(50)) assert(Date.now() < end, `waited in vain: ${what}`);
}

class Terminal {
  output = "";

  /** @param {string} script */
  constructor(script) {
    this.script = script.replace(/\b\d{4}\b/g, (port) => String(ports[port] ?? port));
    console.log(`$ ${this.script}`);
    this.child = spawn("bash", ["-ec", this.script], { cwd: dir, env, stdio: ["ignore", "pipe", "pipe"] });
    for (const stream of [this.child.stdout, this.child.stderr]) stream.on("data", (text) => (this.output += text));
    process.setMaxListeners(0).on("exit", () => this.child.kill());
  }

  hasEnded() {
    return (this.child.exitCode ?? this.child.signalCode) !== null;
  }

  async succeed() {
    await until(this.script, () => this.hasEnded());
    assert.equal(this.child.exitCode, 0, `${this.script}\n${this.output}`);
  }

  async interrupt() {
    this.child.kill("SIGINT");
    await this.succeed();
  }
}

/** @type {(script: string) => Promise<void>} */
const run = (script) => new Terminal(script).succeed();

/** Starts a command that keeps running, and waits until it prints this text. @type {(command: string, text: string) => Promise<Terminal>} */
async function start(command, text) {
  const terminal = new Terminal(`exec ${command}`);
  await until(command, () => terminal.output.includes(text) || terminal.hasEnded());
  assert(!terminal.hasEnded(), terminal.output);
  return terminal;
}

/** The jobs that any server of this walk-through has acknowledged. @type {string[]} */
const acknowledged = [];
let nextJob = 0;

/** Adds jobs and works on them. Some are delayed, so that each switch finds unfinished ones. */
class Application {
  isProducing = true;
  isRefused = false;

  /** @param {number} port as in the manual */
  constructor(port) {
    const connection = (this.connection = new Redis(ports[port], "127.0.0.1", { maxRetriesPerRequest: null }));
    /** @type {(error: Error) => void} */
    this.onError = (error) => {
      if (error.message.includes("READONLY")) this.isRefused = true;
      else if (this.isProducing) console.log(error.message);
    };
    const options = { connection, concurrency: 4, lockDuration: 5_000, stalledInterval: 1_000, maxStalledCount: 100 };
    this.queue = new Queue("switches", { connection }).on("error", this.onError);
    this.worker = new Worker("switches", () => setTimeout(10), options).on("error", this.onError);
    this.producer = this.produce();
  }

  async produce() {
    for (; this.isProducing; await setTimeout(20)) {
      const jobId = `job-${nextJob++}`;
      await this.queue.add("job", {}, { jobId, delay: nextJob % 5 ? 0 : 2_000 }).then(() => acknowledged.push(jobId), this.onError);
    }
  }

  async proceed() {
    const wanted = acknowledged.length + JOBS_PER_STEP;
    await until("jobs are added", () => acknowledged.length >= wanted);
  }

  async stop() {
    this.isProducing = false;
    await this.producer;
    // On a demoted cluster no job can end.
    await this.worker.close(this.isRefused);
    await this.queue.close();
    await this.connection.quit();
  }

  /** Keeps working while the script demotes its server. @param {string} script @param {number} port */
  async switchTo(script, port) {
    await this.proceed();
    await run(script);
    await until("the old server refuses writes", () => this.isRefused);
    await this.stop();
    return new Application(port);
  }

  async finish() {
    await this.proceed();
    this.isProducing = false;
    await this.producer;
    await until("all jobs have ended", async () => (await this.queue.getJobCountByTypes("waiting", "active", "delayed")) === 0);
    const completed = new Set(await this.queue.getRanges(["completed"], 0, -1));
    assert.deepEqual(acknowledged.filter((id) => !completed.has(id)), [], "jobs are lost");
    console.log(`== all ${acknowledged.splice(0).length} jobs have completed`);
    await this.stop();
  }
}

async function fromRedisAndBack() {
  const old = await start("redis-server --port 6379 --bind 127.0.0.1 --save ''", "Ready to accept");
  const cluster = await start(`${blocks("from-redis", "Moving")[0]} --rest 127.0.0.1:0 --workers 3`, "resp=");
  let application = new Application(6379);
  await application.proceed();
  await run(blocks("from-redis", "1. Check")[0]);
  const importer = await start(blocks("from-redis", "2. Copy")[0], COPIED);
  await application.proceed();
  await application.stop();
  await importer.interrupt();
  application = new Application(6380);
  await application.proceed();

  const [serve, follow, goBack] = blocks("from-redis", "3. Go back");
  const redis = await start(`${serve} --bind 127.0.0.1`, "Ready to accept");
  await run(follow);
  application = await application.switchTo(goBack, 6381);
  await application.finish();
  for (const server of [old, redis, cluster]) await server.interrupt();
}

async function switchOfSites() {
  const [upFirst, upSecond, follow] = blocks("followers", "Set it up");
  const [first, second] = [await start(`${upFirst} --workers 3`, "resp="), await start(`${upSecond} --workers 3`, "resp=")];
  let application = new Application(6390);
  await application.proceed();
  const importer = await start(follow, COPIED);
  application = await application.switchTo(blocks("followers", "A planned switch")[0], 6391);
  await importer.succeed();

  const reverse = await start(blocks("followers", "Reverse the direction")[0], COPIED);
  await application.proceed();
  // The loss of a site takes the writes within the lag, so there must be none.
  await application.stop();
  await reverse.interrupt();
  await second.interrupt();
  await run(blocks("followers", "The loss of a site")[0]);
  await new Application(6390).finish();
  await first.interrupt();
}

await fromRedisAndBack();
await switchOfSites();
await rm(dir, { recursive: true });
process.exit();
