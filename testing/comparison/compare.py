"""Puts the same clients through the same faults on Tercet and on Redis with Sentinel, and prints a table."""

import argparse
import itertools
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import redis

from network import FAULTS, Machine, start_network
from systems import DATA_PORT, NO_RETRY, SENTINEL_PORT, SERVICE, DefaultRedis, SafestRedis, System, Tercet, connect

# All in seconds. By default Sentinel acts after 30, so a fault must last longer than that.
CALM, FAULT = 4, 40
CLIENT_PAUSE, CLIENT_TIMEOUT = 0.02, 0.5


class Write(NamedTuple):
    key: str
    acknowledged_at: float


class Read(NamedTuple):
    """A read of a key whose write was acknowledged before the read began."""

    key: str
    is_found: bool


class Trial:
    """One system under one fault, with a writer and a reader beside each of its machines."""

    def __init__(self, system: System) -> None:
        self.system = system
        self.writes: dict[Machine, list[Write]] = {machine: [] for machine in system.machines}
        self.reads: list[Read] = []
        self.stop = threading.Event()

    def client(self, home: Machine) -> redis.Redis:
        home.enter()
        nearest_first = sorted(self.system.machines, key=lambda machine: machine is not home)
        options: dict[str, Any] = {"socket_timeout": CLIENT_TIMEOUT, "socket_connect_timeout": CLIENT_TIMEOUT, "retry": NO_RETRY}
        sentinel = redis.Sentinel([(machine.address, SENTINEL_PORT) for machine in nearest_first], sentinel_kwargs=options)
        client: redis.Redis = sentinel.master_for(SERVICE, **options)
        return client

    def write(self, home: Machine) -> None:
        client, numbers = self.client(home), itertools.count()
        while not self.stop.wait(CLIENT_PAUSE):
            key = f"{home.name}:{next(numbers)}"
            with suppress(redis.RedisError):
                if self.system.write(client, key):
                    self.writes[home].append(Write(key, time.monotonic()))

    def read(self, home: Machine) -> None:
        client, writers = self.client(home), itertools.cycle(self.writes.values())
        while not self.stop.wait(CLIENT_PAUSE):
            if writes := next(writers):
                key = writes[-1].key
                with suppress(redis.RedisError):
                    self.reads.append(Read(key, client.get(key) is not None))

    def longest_gap(self, home: Machine, end: float) -> float:
        times = [write.acknowledged_at for write in self.writes[home]]
        return max(later - earlier for earlier, later in itertools.pairwise([*times, end]))

    def run(self, fault: str, delay: float) -> str:
        """Returns a line of the table."""
        begin, end = FAULTS[fault]
        time.sleep(delay)
        with ThreadPoolExecutor(2 * len(self.writes)) as pool:
            clients = [pool.submit(work, home) for home in self.writes for work in (self.write, self.read)]
            try:
                time.sleep(CALM)
                victim = self.system.await_leader()
                if not all(self.writes.values()) or not self.reads:
                    raise RuntimeError(f"{self.system.name} has not served all clients before the fault")
                begin(victim)
                time.sleep(FAULT)
                end(victim)
                self.system.await_leader()
                time.sleep(CALM)
            finally:
                self.stop.set()
                stopped_at = time.monotonic()
                for client in clients:
                    client.result()

        keys = [write.key for writes in self.writes.values() for write in writes]
        values = connect(self.system.await_leader(), DATA_PORT).mget(keys)
        lost = {key for key, value in zip(keys, values, strict=True) if value is None}
        # A read that misses a lost write is not counted as a second failure.
        stale = sum(not read.is_found and read.key not in lost for read in self.reads)
        others = max(self.longest_gap(home, stopped_at) for home in self.writes if home is not victim)
        counts = f"{len(lost):,} of {len(keys):,} | {stale:,} of {len(self.reads):,}"
        return f"| {fault} | {self.system.name} | {counts} | {others:.1f} | {self.longest_gap(victim, stopped_at):.1f} |"


def compare(fault: str, tercet: str, redis_server: str, work: Path) -> list[str]:
    """Runs new systems side by side. Their faults begin 5 s apart, so that their failovers do not compete."""
    systems = [DefaultRedis(work, redis_server), SafestRedis(work, redis_server), Tercet(work, tercet)]
    machines = [machine for system in systems for machine in system.machines]
    os.sync()
    try:
        for machine in machines:
            machine.boot()
        for system in systems:
            system.await_leader()
        with ThreadPoolExecutor(len(systems)) as pool:
            trials = [pool.submit(Trial(system).run, fault, 5 * nth) for nth, system in enumerate(systems)]
            return [trial.result() for trial in trials]
    finally:
        for machine in machines:
            machine.kill()


def program(name: str) -> str:
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"there is no program {name}")
    return os.path.abspath(path)


def main() -> None:
    parser = argparse.ArgumentParser(prog="testing/comparison/run", description=__doc__)
    parser.add_argument("tercet", type=program, help="a release build of Tercet")
    parser.add_argument("--redis", type=program, default="redis-server", help="a redis-server of 7.2 or newer")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    args = parser.parse_args()
    versions = "".join(subprocess.check_output([path, "--version"], text=True) for path in (args.tercet, args.redis))
    found = re.search(r" v=(\d+)\.(\d+)", versions)
    if not found or (int(found[1]), int(found[2])) < (7, 2):
        parser.error("WAITAOF needs Redis 7.2 or newer: name one with --redis")

    start_network()
    print(versions)
    print("| Fault | System | Lost writes | Stale reads | Seconds without service | The same beside the old leader |")
    print("|---|---|---|---|---|---|", flush=True)
    for fault in args.faults:
        with tempfile.TemporaryDirectory() as work:
            os.chmod(work, 0o711)  # PostgreSQL runs as another user.
            print(*compare(fault, args.tercet, args.redis, Path(work)), sep="\n", flush=True)


if __name__ == "__main__":
    main()
