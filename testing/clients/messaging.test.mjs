// ioredis over RESP2 and RESP3: Pub/Sub, keyspace events, tracking, introspection, and socket.io.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { describe, test } from "node:test";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import Redis from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

for (const protocol of [2, 3]) {
  const connect = (t, options) => {
    const redis = new Redis(process.env.REDIS_URL, { protocol, ...options });
    t.after(() => redis.disconnect());
    return redis;
  };

  describe(`RESP${protocol}`, { timeout: 120_000 }, () => {
    test("channels, patterns and shard channels carry any bytes", async (t) => {
      const [reader, writer, bytes] = [connect(t), connect(t), Buffer.from([0, 255, 13, 10])];
      for (const [kind, publish] of [["", "publish"], ["p", "publish"], ["s", "spublish"]]) {
        assert.equal(await reader[`${kind}subscribe`]("news"), 1);
        const message = once(reader, `${kind}messageBuffer`);
        assert.equal(await writer[publish]("news", bytes), 1);
        assert.deepEqual((await message).at(-1), bytes);
        assert.equal(await reader[`${kind}unsubscribe`]("news"), 0);
      }
    });

    test("a key that nobody reads is announced when it expires", async (t) => {
      const [reader, writer] = [connect(t), connect(t, { db: 3 })];
      await writer.config("SET", "notify-keyspace-events", "Ex");
      await reader.subscribe("__keyevent@3__:expired");
      const message = once(reader, "message");
      await writer.set("session", 1, "PX", 50);
      assert.equal((await message)[1], "session");
      await writer.config("SET", "notify-keyspace-events", "");
    });

    test("broadcast invalidations reach a subscriber", async (t) => {
      // ioredis drops RESP3's `invalidate` pushes, so the listener always speaks RESP2.
      const [listener, reader, writer] = [connect(t, { protocol: 2 }), connect(t), connect(t)];
      const id = await listener.client("ID");
      await listener.subscribe("__redis__:invalidate");
      await reader.client("TRACKING", "ON", "REDIRECT", id, "BCAST", "PREFIX", "user:", "NOLOOP");
      const message = once(listener, "message");
      await reader.set("user:own", 1);
      await writer.mset("other", 1, "user:1", 1);
      assert.equal((await message)[1], "user:1");
    });

    test("a monitor sees commands", async (t) => {
      const redis = connect(t);
      await redis.ping();
      const monitor = await redis.monitor();
      t.after(() => monitor.disconnect());
      const line = once(monitor, "monitor");
      await redis.set("k", "two words");
      assert.deepEqual((await line)[1], ["set", "k", "two words"]);
    });

    test("the questions with which RedisInsight opens a database are answered", async (t) => {
      const redis = connect(t, { connectionName: "gui" });
      await assert.rejects(redis.cluster("INFO"), /cluster support disabled/);
      assert.equal((await redis.call("SENTINEL", "masters")).length, 2); // tercet and mymaster
      assert.match(JSON.stringify(await redis.module("LIST")), /"ReJSON"/);
      const rows = await redis.command("INFO", "json.get", "ft.info");
      assert.deepEqual([rows[0][0], rows[1][0]], ["json.get", "ft.info"]);
      assert.deepEqual(await redis.config("GET", "databases"), ["databases", "16"]);
      assert.match(await redis.client("LIST"), new RegExp(`name=gui .* resp=${protocol}`));
      const info = await redis.info();
      for (const field of ["redis_version", "role", "used_memory", "connected_clients", "keyspace_hits"]) {
        assert.match(info, new RegExp(`^${field}:\\w`, "m"));
      }
    });

    for (const adapter of [createAdapter, createShardedAdapter]) {
      test(`socket.io reaches a client of another server with ${adapter.name}`, async (t) => {
        const [near, far] = [new Server(), new Server()];
        for (const server of [near, far]) {
          const subscriber = connect(t);
          server.adapter(adapter(connect(t), subscriber));
          await subscriber.ping();
        }
        const http = createServer().listen(0, "127.0.0.1");
        await once(http, "listening");
        near.attach(http);
        const socket = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
        t.after(() => (socket.close(), http.close()));
        await once(socket, "connect");
        socket.on("question", (n, answer) => answer(n + 1));
        assert.deepEqual(await far.timeout(30_000).emitWithAck("question", 41), [42]);
        await new Promise((left) => {
          near.sockets.sockets.get(socket.id).on("disconnect", left);
          far.disconnectSockets(true);
        });
      });
    }
  });
}
