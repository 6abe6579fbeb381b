// The recipe of docs/outbox.md for BullMQ with pg. tercet-bench measures it too.

// manual: begin
import { AsyncLocalStorage } from "node:async_hooks";
import { createIORedisClient } from "bullmq";
import { Redis } from "ioredis";

/** @type {AsyncLocalStorage<import("pg").ClientBase>} */
export const transaction = new AsyncLocalStorage();
const redis = new Redis(process.env.REDIS_URL ?? "");
const connection = createIORedisClient(redis);
export const outbox = { connection, skipWaitingForReady: true, skipVersionCheck: true };

const scripts = new Map();
connection.defineCommand = (name, script) => scripts.set(name, scripts.get(name) ?? script);
connection.runCommand = async (name, args) => {
  const [sql, script] = [transaction.getStore(), scripts.get(name)];
  if (!sql) throw new Error("this queue works only inside transaction.run()");
  // Jobs carry the whole script until Tercet has stored it, so none of them waits for Tercet.
  script.loading ??= redis.script("LOAD", script.lua).then((sha) => (script.sha = sha), () => (script.loading = null));
  const call = script.sha ? ["EVALSHA", script.sha] : ["EVAL", script.lua];
  const words = [...call, script.numberOfKeys, ...args].map((it) => Buffer.from(Buffer.isBuffer(it) ? it : `${it ?? ""}`));
  await sql.query("SELECT tercet_outbox.send_to(0, VARIADIC $1::bytea[])", [words]);
};
connection.pipeline = connection.multi = /** @returns {any} */ () => {
  /** @type {[string, unknown[]][]} */
  const calls = [];
  const exec = () => Array.fromAsync(calls, async (call) => [null, await connection.runCommand(...call)]);
  return { runCommand: (/** @type {[string, unknown[]]} */ ...call) => calls.push(call), exec };
};
// manual: end
