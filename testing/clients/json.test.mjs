// node-redis: its JSON API over both protocols.

import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "redis";

const shop = { name: "Café", open: true, items: [{ id: 1, price: 2 }, { id: 2, price: 12.5 }], tags: [] };

for (const RESP of /** @type {const} */ ([2, 3])) {
  test(`a document is read and changed over RESP${RESP}`, async (t) => {
    const client = await createClient({ url: process.env.REDIS_URL, RESP }).connect();
    t.after(() => client.close());
    await client.flushAll();
    const { json } = client;

    assert.equal(await json.set("shop", "$", shop), "OK");
    assert.equal(JSON.stringify(await json.get("shop")), JSON.stringify(shop));
    assert.deepEqual(await json.get("shop", { path: '$.items[?(@.price > 10 || @.id == 7)].id' }), [2]);
    assert.deepEqual(await json.mGet(["shop", "none"], "$..id"), [[1, 2], null]);
    assert.deepEqual(await json.type("shop", { path: "$..price" }), ["integer", "number"]);
    assert.deepEqual(await json.objKeys("shop"), Object.keys(shop));
    assert.deepEqual(await json.numIncrBy("shop", "$..price", 1), [3, 13.5]);
    assert.deepEqual(await json.arrAppend("shop", "$.tags", "a", { b: null }), [2]);
    assert.deepEqual(await json.arrPop("shop", { path: "$.tags" }), [{ b: null }]);
    assert.deepEqual(await json.strAppend("shop", "!", { path: "$.name" }), [6]);
    assert.equal(await json.set("shop", "$.name", "other", { condition: "NX" }), null);

    const replies = await client.multi().json.merge("shop", "$", { open: null }).json.del("shop", { path: "$.items" }).exec();
    assert.deepEqual(replies, ["OK", 1]);
    assert.deepEqual(await json.get("shop"), { name: "Café!", tags: ["a"] });
  });
}
