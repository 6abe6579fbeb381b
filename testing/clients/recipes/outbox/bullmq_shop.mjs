// An application with BullMQ, for test_recipes.py. `node bullmq_shop.mjs` enqueues, and `node bullmq_shop.mjs work` works.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { FlowProducer, Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import pg from "pg";
import { outbox, transaction } from "./bullmq_outbox.mjs";

const sql = new pg.Client();
// manual: begin
const mail = new Queue("mail", outbox);
// manual: end
const [other, flows] = [new Queue("other", outbox), new FlowProducer(outbox)];
// The test also runs this while Tercet is down.
for (const emitter of [mail, other, flows]) emitter.addListener("error", () => {});

/** @param {string} customer */
async function order(customer) {
  // manual: begin
  await sql.query("BEGIN");
  await sql.query("INSERT INTO orders (customer) VALUES ($1)", [customer]);
  await transaction.run(sql, () => mail.add("welcome", customer));
  await sql.query("COMMIT");
  // manual: end
}

/** @param {string} prefix */
async function addInEveryWay(prefix) {
  /** @param {string} what */
  const job = (what) => ({ name: "welcome", data: `${prefix} ${what}`, queueName: "mail" });
  await mail.add("welcome", `${prefix} ${process.env.AWKWARD_TEXT}`);
  await mail.add("welcome", `${prefix} delayed`, { delay: 500 });
  await other.add("welcome", `${prefix} other queue`);
  await mail.add("welcome", `${prefix} with a priority`, { priority: 7 });
  await mail.addBulk([job("first of two"), job("second of two")]);
  await flows.add({ ...job("second step"), children: [job("first step")] });
  for (const opts of [{ jobId: prefix }, { deduplication: { id: prefix } }]) {
    const twice = { ...job(`with a ${Object.keys(opts)[0]}`), opts };
    await mail.addBulk([twice, twice]);
  }
}

async function enqueue() {
  await sql.connect();
  await assert.rejects(mail.add("welcome", "outside"), /only inside/);
  await transaction.run(sql, async () => {
    await sql.query("BEGIN");
    await addInEveryWay("rolled back");
    await sql.query("SAVEPOINT part");
    await mail.add("welcome", "released and rolled back");
    await sql.query("RELEASE part; ROLLBACK; BEGIN");
    await mail.add("welcome", "before the savepoint");
    await sql.query("SAVEPOINT part");
    await addInEveryWay("rolled back to the savepoint");
    await sql.query("ROLLBACK TO part");
    await addInEveryWay("committed");
    await sql.query("COMMIT");
  });
  // Replies keep their order, so the scripts are stored once this one has come.
  if (process.env.SHOP_IS_SERVED) await outbox.connection.get("key");
  const queries = mock.method(sql, "query").mock;
  await order("last");
  const [, [[command]]] = /** @type {any} */ (queries.calls[2].arguments);
  assert.equal(`${command}`, process.env.SHOP_IS_SERVED ? "EVALSHA" : "EVAL");
  process.exit();
}

function work() {
  const connection = new Redis(process.env.REDIS_URL ?? "", { maxRetriesPerRequest: null });
  return [mail, other].map(({ name }) => new Worker(name, (job) => connection.rpush("ran", job.data), { connection }));
}

await (process.argv[2] === "work" ? work() : enqueue());
