// ioredis: transactions, custom commands and blocking pops.

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import Redis from "ioredis";

const redis = new Redis(process.env.REDIS_URL);
const other = redis.duplicate();
beforeEach(() => redis.flushall());
after(() => Promise.all([redis.quit(), other.quit()]));

test("a custom command runs alone and inside MULTI", async () => {
  redis.defineCommand("transfer", {
    numberOfKeys: 2,
    lua: "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])",
  });
  const replies = await redis.multi().transfer("a", "b", 1).transfer("a", "b", 2).get("a").exec();
  assert.deepEqual(replies, [[null, 1], [null, 3], [null, "-3"]]);
  assert.equal(await redis.transfer("b", "a", 3), 0);
});

test("EXEC does nothing after a watched key has changed", async () => {
  await redis.watch("a");
  await other.set("a", 1);
  assert.equal(await redis.multi().set("b", 1).exec(), null);
  assert.equal(await redis.exists("b"), 0);
});

test("a transaction wakes a client that waits for several lists", async () => {
  const popped = other.blpop("urgent", "normal", 30);
  await redis.multi().rpush("normal", "job").incr("jobs").exec();
  assert.deepEqual(await popped, ["normal", "job"]);
});
