// The Node.js clients of shards.py. For each line of input, waits until all are served, and prints their errors since the last.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Cluster, Redis } from "ioredis";
import { createCluster } from "redis";

const nodes = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const ignore = () => {};
const ioredis = () => new Cluster(nodes).on("error", ignore);
const io = ioredis();
const nodeRedis = await createCluster({ rootNodes: nodes.map((socket) => ({ socket })) }).on("error", ignore).connect();
/** @type {string[]} */
const errors = [];
/** When each load's last successful round began. @type {Map<string, number>} */
const served = new Map();

/** @param {() => unknown} isSo @param {number} seconds */
async function until(isSo, seconds) {
  for (const deadline = Date.now() + 1000 * seconds; Date.now() < deadline; await setTimeout(20)) {
    if (await isSo()) return true;
  }
  return false;
}

/** @param {string} name @param {() => Promise<unknown>} round */
async function repeat(name, round) {
  for (served.set(name, 0); ; await setTimeout(20)) {
    const began = Date.now();
    await round().then(() => served.set(name, began), (error) => errors.push(`${name}: ${error.message}`));
  }
}

/** @param {string} name @param {(key: string) => Promise<unknown>} increment */
function count(name, increment) {
  for (const tag of "abc") {
    let last = 0;
    repeat(`${name} {${tag}}`, async () => {
      const before = last;
      last = Number(await increment(`{${tag}}${name}`));
      assert(last === before + 1, last > before ? "counted twice" : "lost an increment");
    });
  }
}

count("ioredis commands", (key) => io.incr(key));
count("ioredis transactions", async (key) => (await io.multi().incr(key).get(key).exec())?.[0][1]);
count("node-redis commands", (key) => nodeRedis.incr(key));
count("node-redis transactions", async (key) => (await nodeRedis.multi().incr(key).get(key).exec())[0]);
count("node-redis new scripts", (key) => nodeRedis.eval(`return redis.call('INCR', KEYS[1]) -- ${Date.now() >> 8}`, { keys: [key] }));

const queue = new Queue("{a}jobs", { connection: io });
const worker = new Worker(queue.name, async () => {}, { connection: ioredis(), lockDuration: 10_000, stalledInterval: 5000 });
worker.on("error", (error) => errors.push(`BullMQ worker: ${error.message}`));
repeat("BullMQ", async () => {
  const job = await queue.add("job", {});
  assert(await until(() => job.isCompleted(), 30), "a job is not completed");
});

// The last two frontends' subscribers hear the last one, which is never stopped.
const publisher = new Redis(nodes[2]);
let published = 0;
for (const node of nodes.slice(1)) {
  let last = 0;
  const subscriber = new Redis(node).on("error", ignore).on("close", () => (last = 0));
  await subscriber.subscribe("news");
  subscriber.on("message", (_, number) => {
    if (last && Number(number) !== last + 1) errors.push(`subscriber at ${node.port}: ${number} after ${last}`);
    last = Number(number);
  });
}
repeat("publisher", () => publisher.publish("news", String(++published)));

for await (const _ of createInterface({ input: process.stdin })) {
  const now = Date.now();
  const stuck = () => [...served].filter(([, began]) => began <= now).map(([name]) => name);
  assert(await until(() => stuck().length === 0, 60), `stuck: ${stuck()}; errors: ${[...new Set(errors)]}`);
  console.log(JSON.stringify(errors.splice(0)));
}
