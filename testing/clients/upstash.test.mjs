// Upstash's libraries for JavaScript, given nothing but the address.
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { Ratelimit } from "@upstash/ratelimit";
import { Redis } from "@upstash/redis";

const redis = new Redis({ url: process.env.REST_URL, token: "any" });
beforeEach(() => redis.flushall());

test("values of every type come back", async () => {
  for (const value of ["OK", "grüß ✓", "", 1.5, true, { nested: [1, null] }]) {
    assert.equal(await redis.set("k", value, { ex: 1000 }), "OK");
    assert.deepEqual(await redis.mget("k", "none"), [value, null]);
  }
  await redis.hset("h", { name: "Ada", born: 1815 });
  assert.deepEqual(await redis.hgetall("h"), { name: "Ada", born: 1815 });
  await redis.zadd("z", { score: 0.1, member: "a" });
  assert.deepEqual(await redis.zrange("z", 0, -1, { withScores: true }), ["a", 0.1]);
  await redis.xadd("x", "1-1", { f: "v" });
  assert.deepEqual(await redis.xrange("x", "-", "+"), { "1-1": { f: "v" } });
  assert.equal(await redis.type("z"), "zset");
  await assert.rejects(redis.lpop("h"), /WRONGTYPE/);
});

test("JSON documents", async () => {
  assert.equal(await redis.json.set("j", "$", { count: 1, tags: ["a"] }), "OK");
  assert.deepEqual(await redis.json.numincrby("j", "$.count", 2), [3]);
  assert.deepEqual(await redis.json.get("j"), { count: 3, tags: ["a"] });
});

test("pipelines, transactions and scripts", async () => {
  assert.deepEqual(await redis.pipeline().rpush("l", 1, 2).sadd("s", "m").lpop("l").exec(), [2, 1, 1]);
  assert.deepEqual(await redis.multi().set("a", 5).decr("a").incr("b").exec(), ["OK", 4, 1]);
  const script = redis.createScript("return {redis.call('set', KEYS[1], ARGV[1]), 7}");
  assert.deepEqual(await script.exec(["k"], ["v"]), ["OK", 7]);
});

test("subscribers get messages", async () => {
  for (const [kind, name] of [["", "news/1"], ["p", "news/*"]]) {
    const subscriber = redis[`${kind}subscribe`](name);
    const next = (event) => new Promise((resolve) => subscriber.on(kind + event, resolve));
    await next("subscribe");
    const [received] = await Promise.all([next("message"), redis.publish("news/1", { text: "a,\nb" })]);
    await subscriber.unsubscribe();
    assert.deepEqual([received.channel, received.message], ["news/1", { text: "a,\nb" }]);
  }
});

const WINDOW = "10000 d";
for (const [name, limiter] of Object.entries({
  "fixed window": Ratelimit.fixedWindow(5, WINDOW),
  "sliding window": Ratelimit.slidingWindow(5, WINDOW),
  "token bucket": Ratelimit.tokenBucket(5, WINDOW, 5),
})) {
  test(`a ${name} admits five of twenty`, async () => {
    const limit = new Ratelimit({ redis, limiter, analytics: true, ephemeralCache: false, timeout: 0 });
    const answers = await Promise.all(Array.from({ length: 20 }, () => limit.limit("ada")));
    await Promise.all(answers.map((answer) => answer.pending));
    assert.equal(answers.filter((answer) => answer.success).length, 5);
    await limit.resetUsedTokens("ada");
    assert.equal((await limit.getRemaining("ada")).remaining, 5);
  });
}
