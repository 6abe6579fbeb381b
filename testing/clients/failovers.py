"""Kills the master ten times in a row under cluster and Sentinel clients, which must follow each time.

    TERCET=target/debug/tercet testing/clients/run --failovers tercet PORT
    testing/clients/run --failovers redis PORT

Clients connect to PORT and PORT + 1. Tercet also takes the next two ports, and Redis those 10,000 higher.
`redis` is for comparison: a Redis Cluster of one shard, whose replica this program promotes.
"""

import logging
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

import redis
from redis.cluster import LoadBalancingStrategy, RedisCluster

from servers import HOST, ask, process, until

ROUNDS = 10
CLIENT_TIMEOUT_SECONDS = 15
SYSTEM, PORTS = sys.argv[1], [int(sys.argv[2]), int(sys.argv[2]) + 1]


def shard(port: int) -> list[int]:
    """The ports of the master and its replicas, as one node sees them."""
    return [node[1] for slots in ask(port, "CLUSTER", "SLOTS") for node in slots[2:]]


class Tercet:
    def __init__(self, stack: ExitStack, directory: str) -> None:
        self.program, self.data = os.environ["TERCET"], f"--data-dir={directory}/data"
        addresses = [f"--resp={HOST}:{PORTS[0]}", f"--rest={HOST}:{PORTS[0] + 2}"]
        env = {**os.environ, "TERCET_CLUSTER_ENABLED": "yes"}
        stack.enter_context(process(self.program, "up", "--workers=3", "--frontends=2", self.data, *addresses, env=env))

    def node(self, action: str, port: int) -> None:
        name = "frontend" if port == PORTS[0] else "frontend2"
        subprocess.run([self.program, "node", action, name, self.data], check=True, stdout=subprocess.DEVNULL)

    def kill(self, port: int) -> None:
        self.node("kill", port)

    def start(self, port: int) -> None:
        self.node("start", port)


class RedisShard:
    def __init__(self, stack: ExitStack, directory: str) -> None:
        self.stack, self.directory = stack, directory
        self.servers: dict[int, subprocess.Popen[str]] = {}
        for port in PORTS:
            self.start(port)
        ask(PORTS[0], "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        ask(PORTS[0], "CLUSTER", "MEET", HOST, PORTS[1])
        assert until(lambda: ask(PORTS[1], "CLUSTER", "REPLICATE", ask(PORTS[0], "CLUSTER", "MYID")))

    def kill(self, port: int) -> None:
        self.servers.pop(port).kill()
        ask(next(iter(self.servers)), "CLUSTER", "FAILOVER", "TAKEOVER")

    def start(self, port: int) -> None:
        options = f"""--bind {HOST} --port {port} --cluster-enabled yes --cluster-config-file {port}.conf --dbfilename {port}.rdb
            --cluster-node-timeout 2000 --repl-diskless-sync-delay 0 --repl-ping-replica-period 1"""
        self.servers[port] = self.stack.enter_context(process("redis-server", *options.split(), cwd=self.directory))
        assert until(lambda: ask(port, "PING"))


def python_clients() -> dict[str, Any]:
    replicas = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
    clients: dict[str, Any] = {
        "redis-py cluster": RedisCluster(HOST, PORTS[0]),
        "redis-py cluster, replica reads": RedisCluster(HOST, PORTS[0], load_balancing_strategy=replicas),
    }
    if SYSTEM == "tercet":
        clients["redis-py Sentinel"] = redis.Sentinel([(HOST, port) for port in PORTS]).master_for("tercet")
    return clients


def is_served(client: Any) -> bool:
    return until(lambda: client.incr("n") and client.get("n"), CLIENT_TIMEOUT_SECONDS)


def main(stack: ExitStack) -> bool:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    os.chmod(directory, 0o711)  # under root, PostgreSQL runs as another user
    system = Tercet(stack, directory) if SYSTEM == "tercet" else RedisShard(stack, directory)

    def is_whole() -> bool:
        first, second = map(shard, PORTS)
        return first == second and len(first) == 2

    assert until(is_whole)
    clients, pool = python_clients(), stack.enter_context(ThreadPoolExecutor())
    arguments = [SYSTEM, str(CLIENT_TIMEOUT_SECONDS), *map(str, PORTS)]
    node = stack.enter_context(process("node", "failovers.mjs", *arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE))

    def check(when: str) -> bool:
        assert node.stdin and node.stdout
        print(file=node.stdin, flush=True)
        stuck = [name for name, ok in zip(clients, pool.map(is_served, clients.values()), strict=True) if not ok]
        line = node.stdout.readline()
        assert line, "failovers.mjs has ended"
        stuck += filter(None, [line.strip()])
        print(f"{when}:", "STUCK: " + "; ".join(stuck) if stuck else "all clients are served", flush=True)
        return not stuck

    results = [check("start")]
    for number in range(1, ROUNDS + 1):
        master, replica = shard(PORTS[0])
        system.kill(master)
        assert until(partial(ask, replica, "INCR", "n"))
        results.append(check(f"failover {number}, to {replica}"))
        system.start(master)
        assert until(is_whole)
    return all(results)


logging.disable()  # redis-py logs every failed attempt
with ExitStack() as resources:
    sys.exit(0 if main(resources) else 1)
