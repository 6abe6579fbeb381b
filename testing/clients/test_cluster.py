"""redis-py's cluster client. Needs a cluster with `cluster-enabled` and a standby."""

import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable

import pytest
import redis
from redis.cluster import LoadBalancingStrategy, RedisCluster

pytestmark = [
    pytest.mark.skipif("CLUSTER_DIR" not in os.environ, reason="needs a cluster that `run` has started"),
    pytest.mark.parametrize("protocol", [2, 3]),
]


def until(is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def frontends() -> list[dict[str, str]]:
    """The active one first."""
    with urllib.request.urlopen(os.environ["REST_URL"] + "/admin/status") as answer:
        return [frontend for frontend in json.load(answer)["frontends"] if frontend["ready"]]


def node(action: str, name: str) -> None:
    subprocess.run([os.environ["TERCET"], "node", action, name, "--data-dir", os.environ["CLUSTER_DIR"]], check=True)


def connect(protocol: int, **options: object) -> RedisCluster:
    until(lambda: len(frontends()) == 2)
    client = RedisCluster.from_url(os.environ["REDIS_URL"], protocol=protocol, decode_responses=True, **options)
    client.flushall()
    return client


def test_commands_pipelines_and_scripts(protocol: int) -> None:
    client = connect(protocol, load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN)
    assert [len(client.get_primaries()), len(client.get_replicas())] == [1, 1]
    client.mset_nonatomic({"a": 1, "b": 2})
    assert [client.get("a") for _ in range(4)] == ["1"] * 4
    assert client.pipeline().incr("a").incr("b").execute() == [2, 3]
    assert client.pipeline(transaction=True).incr("{a}1").incr("{a}2").execute() == [1, 1]
    assert client.eval("return redis.call('get', KEYS[1])", 1, "b") == "3"
    assert sorted(client.scan_iter()) == ["a", "b", "{a}1", "{a}2"]
    assert client.cluster_keyslot("{a}1") == client.keyslot("a")
    assert client.cluster_info()["cluster_state"] == "ok"
    assert len(client.cluster_nodes()) == len(client.cluster_shards()[0]["nodes"]) == 2


def test_sharded_pubsub(protocol: int) -> None:
    client = connect(protocol)
    listener = client.pubsub()
    listener.ssubscribe("news")
    until(listener.get_sharded_message)
    assert client.spublish("news", "hello") == 1
    until(lambda: (listener.get_sharded_message() or {}).get("data") == "hello")


def test_it_follows_when_the_active_frontend_is_killed(protocol: int) -> None:
    client = connect(protocol)
    active, standby = frontends()
    assert client.get_primaries()[0].name == active["address"]
    assert client.incr("n") == 1
    node("kill", active["name"])
    try:
        assert client.incr("n") == 2
        assert client.get_primaries()[0].name == standby["address"]
        assert redis.from_url("redis://" + standby["address"]).get("n") == b"2"
    finally:
        node("start", active["name"])
