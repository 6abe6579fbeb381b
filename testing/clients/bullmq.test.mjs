// BullMQ, whose scripts use many keys that they do not declare.

import assert from "node:assert/strict";
import { test } from "node:test";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import Redis from "ioredis";

test("workers finish plain, delayed, retried and dependent jobs", { timeout: 120_000 }, async (t) => {
  const connection = new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null });
  await connection.flushall();
  const runs = [];
  const work = async (job) => {
    runs.push(job.id);
    if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("try again");
    if (job.name !== "sum") return job.data.n ** 2;
    return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
  };
  const queueName = "math";
  const queue = new Queue(queueName, { connection });
  const events = new QueueEvents(queueName, { connection, lastEventId: "0" });
  const flows = new FlowProducer({ connection });
  const workers = [1, 2].map(() => new Worker(queueName, work, { connection, concurrency: 3 }));
  t.after(async () => {
    await Promise.all([...workers, queue, events, flows].map((part) => part.close()));
    await connection.quit();
  });
  const result = (job) => job.waitUntilFinished(events);

  const numbers = [...Array(30).keys()];
  const jobs = await queue.addBulk(numbers.map((n) => ({ name: "square", data: { n } })));
  for (const n of numbers) assert.equal(await result(jobs[n]), n * n);
  assert.equal(runs.length, numbers.length, "each job runs once");

  assert.equal(await result(await queue.add("square", { n: 3 }, { delay: 200, priority: 1 })), 9);
  assert.equal(await result(await queue.add("flaky", { n: 4 }, { attempts: 2 })), 16);
  const children = [3, 4].map((n) => ({ name: "square", queueName, data: { n } }));
  assert.equal(await result((await flows.add({ name: "sum", queueName, children })).job), 25);

  assert.equal(await queue.getCompletedCount(), 35);
  await queue.obliterate();
  assert.deepEqual(await connection.keys("bull:math:[0-9]*"), []);
});
