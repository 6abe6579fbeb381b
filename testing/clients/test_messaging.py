"""redis-py over RESP2 and RESP3: Pub/Sub, keyspace events, client-side caching, introspection."""

import os
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.cache import CacheConfig


def connect(**options):
    return redis.from_url(os.environ["REDIS_URL"], decode_responses=True, socket_timeout=30, **options)


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(request):
    with connect(protocol=request.param) as client:
        client.flushall()
        saved = client.config_get("notify-*", "maxmemory-policy", "slowlog-*", "latency-mon*", "set-max-*")
        yield client
        for name, value in saved.items():
            client.config_set(name, value)


def receive(pubsub, count, field="data"):
    return [pubsub.get_message(timeout=30)[field] for _ in range(count)]


def test_channels_patterns_and_shard_channels(client):
    with client.pubsub() as pubsub:
        pubsub.subscribe("news")
        pubsub.psubscribe("n*")
        pubsub.ssubscribe("news")
        assert receive(pubsub, 3) == [1, 2, 1]
        assert (client.publish("news", "a"), client.spublish("news", "b")) == (2, 1)
        assert receive(pubsub, 3, "type") == ["message", "pmessage", "smessage"]
        assert client.pubsub_numsub("news") == [("news", 1)]
        assert client.pubsub_shardchannels() == ["news"]
        assert client.eval("return redis.call('PUBSUB', 'CHANNELS', 'new?')", 0) == ["news"]
        pubsub.unsubscribe()
        pubsub.punsubscribe()
        pubsub.sunsubscribe()
        assert receive(pubsub, 3) == [1, 0, 0]


def test_messages_keep_the_order_of_their_sender(client):
    with client.pubsub() as pubsub:
        pubsub.subscribe("order")
        receive(pubsub, 1)
        pipeline = client.pipeline(transaction=False)
        for n in range(0, 40, 2):
            # The script runs more than once, because it does not declare its key.
            pipeline.eval("redis.call('PUBLISH', 'order', ARGV[1]) redis.call('INCR', 'n')", 0, n)
            pipeline.publish("order", n + 1)
        pipeline.execute()
        assert receive(pubsub, 40) == [str(n) for n in range(40)]


def test_keyspace_events_come_from_every_way_to_write(client):
    client.config_set("notify-keyspace-events", "KA")
    with client.pubsub() as pubsub, ThreadPoolExecutor() as threads:
        pubsub.subscribe("__keyspace@0__:k")
        receive(pubsub, 1)
        client.pipeline().sadd("k", 1).rename("k", "other").execute()
        assert receive(pubsub, 2) == ["sadd", "rename_from"]
        threads.submit(client.blpop, ["j", "k"], 30)
        client.eval("redis.call('RPUSH', KEYS[1], 1)", 1, "k")
        assert receive(pubsub, 3) == ["rpush", "lpop", "del"]
        for method, body in [("POST", b"v"), ("DELETE", None)]:
            request = urllib.request.Request(os.environ["REST_URL"] + "/api/kv/k", body, method=method)
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()
        assert receive(pubsub, 2) == ["set", "del"]
        client.set("k", "v", px=50)
        assert receive(pubsub, 3) == ["set", "expire", "expired"]
        client.hsetex("k", "field", "v", px=50)
        assert receive(pubsub, 4) == ["hset", "hexpire", "hexpired", "del"]


def test_invalidations_are_redirected(client):
    with connect(protocol=2, client_name="listener").pubsub() as pubsub, client.client() as reader:
        pubsub.subscribe("__redis__:invalidate")
        receive(pubsub, 1)
        target = max(int(c["id"]) for c in client.client_list("pubsub") if c["name"] == "listener")
        reader.client_tracking_on(clientid=target, optin=True)
        assert reader.client_getredir() == target
        assert "optin" in str(reader.client_trackinginfo())
        reader.get("ignored")
        reader.execute_command("CLIENT", "CACHING", "YES")
        reader.get("k")
        client.mset({"ignored": 1, "k": 1})
        client.flushdb()
        assert receive(pubsub, 2) == [["k"], None]


def test_the_built_in_cache_follows_writes_and_expiry(monkeypatch):
    # redis-py allows its cache only from Redis 7.4 on, although it uses nothing newer than 6.0.
    monkeypatch.setattr(redis.connection.CacheProxyConnection, "MIN_ALLOWED_VERSION", "7.2.0")
    with connect(protocol=3, cache_config=CacheConfig()) as reader, connect() as writer:
        for value in "abc":
            writer.set("cached", value)
            reader.ping()
            hits = writer.info("stats")["keyspace_hits"]
            assert [reader.get("cached") for _ in range(5)] == [value] * 5
            assert writer.info("stats")["keyspace_hits"] == hits + 1
        writer.pexpire("cached", 500)
        deadline = time.monotonic() + 30
        while reader.get("cached") is not None:
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_monitor(client):
    with client.monitor() as monitor:
        client.eval("redis.call('SET', 'k', 'a \"b\"')", 0)
        client.echo("end")
        seen = []
        while (line := monitor.next_command())["command"] != "ECHO end":
            seen.append((line["client_type"], line["command"]))
        assert [line for line in seen if line[0] == "lua"] == [("lua", 'SET k a "b"')]


def test_clients_are_listed_and_killed(client):
    with client.client() as other:
        other.client_no_evict("ON")
        other.client_no_touch("ON")
        info = other.client_info()
        assert info["flags"] == "eT" and info["tot-mem"] > info["argv-mem"] > 0
        filters = dict(_id=info["id"], _type="normal", addr=info["addr"], laddr=info["laddr"], user="default")
        assert client.client_kill_filter(**filters, maxage=3600) == 0
        assert client.client_kill_filter(**filters, skipme=True) == 1


def test_config_and_object(client):
    client.sadd("k", "a", "b")
    client.config_set("set-max-listpack-entries", 1)
    assert client.object("encoding", "k") == "hashtable"
    client.restore("old", 0, client.dump("k"), idletime=1000)
    assert client.object("idletime", "old") >= 1000
    client.config_set("maxmemory-policy", "allkeys-lfu")
    assert client.info("memory")["maxmemory_policy"] == "allkeys-lfu"
    assert client.object("freq", "k") >= 4
    with pytest.raises(redis.ResponseError, match="clients are not evicted"):
        client.config_set("maxmemory-clients", "1gb")


def test_slow_commands_and_memory(client):
    client.config_set("latency-monitor-threshold", 1)
    client.execute_command("DEBUG", "SLEEP", 0.02)
    assert "DEBUG SLEEP" in str(client.slowlog_get())
    assert client.latency_history("command")[-1][1] >= 20
    client.set("k", "v")
    stats = client.memory_stats()
    assert stats["keys.count"] == 1 and stats["total.allocated"] > stats["clients.normal"] > 0
    assert "No client" in client.execute_command("MEMORY", "DOCTOR")
    assert client.acl_whoami() == "default"
    assert [module["name"] for module in client.module_list()] == ["ReJSON", "search", "bf"]
