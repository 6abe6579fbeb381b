// The Node.js clients of failovers.py. For each line of input, prints a line that names those that are not served.

import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Cluster, Redis } from "ioredis";
import { createCluster, createSentinel } from "redis";

/** @typedef {{incr(key: string): Promise<unknown>, get(key: string): Promise<unknown>}} Client */

const [system, seconds, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const rootNodes = nodes.map((socket) => ({ socket }));
const ignore = () => {};

/** @type {Record<string, Client>} */
const clients = {
  "ioredis cluster": new Cluster(nodes).on("error", ignore),
  "ioredis cluster, replica reads": new Cluster(nodes, { scaleReads: "slave" }).on("error", ignore),
  "node-redis cluster": await createCluster({ rootNodes }).on("error", ignore).connect(),
};
if (system === "tercet") {
  clients["ioredis Sentinel"] = new Redis({ sentinels: [...nodes], name: "orders" }).on("error", ignore);
  const sentinel = createSentinel({ sentinelRootNodes: [...nodes], name: "jobs" });
  clients["node-redis Sentinel"] = await sentinel.on("error", ignore).connect();
}

/** @param {Client} client */
async function isServed(client) {
  for (const deadline = Date.now() + 1000 * Number(seconds); Date.now() < deadline; await setTimeout(100)) {
    const attempt = client.incr("n").then(() => client.get("n"));
    if (await Promise.race([attempt.catch(ignore), setTimeout(2000)])) return true;
  }
  return false;
}

for await (const _ of createInterface({ input: process.stdin })) {
  const served = await Promise.all(Object.values(clients).map(isServed));
  console.log(Object.keys(clients).filter((_, at) => !served[at]).join("; "));
}
