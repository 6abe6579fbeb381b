"""The systems that are compared, each on three machines."""

import json
import os
import secrets
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from network import Machine

DATA_PORT, SENTINEL_PORT, REST_PORT, FRONTEND_PORT, WORKER_PORT = range(31001, 31006)
SERVICE = "mymaster"
NO_RETRY = Retry(NoBackoff(), 0)


def connect(machine: Machine, port: int) -> Any:
    return redis.Redis(machine.address, port, socket_timeout=10, retry=NO_RETRY, decode_responses=True, protocol=2)


class System(ABC):
    name: str

    def __init__(self, work: Path) -> None:
        self.machines = [Machine(work) for _ in range(3)]

    @abstractmethod
    def is_whole(self, leader: Machine) -> bool:
        """Whether the two other machines follow the leader, and could take over."""

    def write(self, client: redis.Redis, key: str) -> bool:
        """Returns whether the write was acknowledged."""
        return bool(client.set(key, 1))

    def await_leader(self) -> Machine:
        """Waits until all three sentinels know each other and name the same leader, and the system is whole."""
        deadline = time.monotonic() + 120
        while time.monotonic() < deadline:
            with suppress(redis.RedisError):
                views = [connect(machine, SENTINEL_PORT).sentinel_masters()[SERVICE] for machine in self.machines]
                for machine in self.machines:
                    is_named = all(view["ip"] == machine.address and view["num-other-sentinels"] == 2 for view in views)
                    if is_named and self.is_whole(machine):
                        return machine
            time.sleep(0.5)
        logs = "\n".join((machine.directory / "log").read_text()[-2000:] for machine in self.machines)
        raise TimeoutError(f"{self.name} has not settled on a leader:\n{logs}")


class DefaultRedis(System):
    name = "Redis, defaults"
    server_settings: tuple[str, ...] = ()
    sentinel_settings: tuple[str, ...] = ()

    def __init__(self, work: Path, program: str) -> None:
        super().__init__(work)
        first = self.machines[0]
        for machine in self.machines:
            server = [f"port {DATA_PORT}", "protected-mode no", *self.server_settings]
            if machine is not first:
                server.append(f"replicaof {first.address} {DATA_PORT}")
            monitor = f"sentinel monitor {SERVICE} {first.address} {DATA_PORT} 2"
            sentinel = [f"port {SENTINEL_PORT}", monitor, *self.sentinel_settings]
            (machine.directory / "redis.conf").write_text("\n".join(server))
            (machine.directory / "sentinel.conf").write_text("\n".join(sentinel))
            machine.services = [[program, "redis.conf"], [program, "sentinel.conf", "--sentinel"]]

    def is_whole(self, leader: Machine) -> bool:
        info = connect(leader, DATA_PORT).info("replication")
        are_online = all(info.get(f"slave{nth}", {}).get("state") == "online" for nth in range(2))
        views = [connect(machine, SENTINEL_PORT).sentinel_slaves(SERVICE) for machine in self.machines]
        return are_online and all([replica["master-link-status"] for replica in view] == ["ok", "ok"] for view in views)


class SafestRedis(DefaultRedis):
    name = "Redis, safest"
    server_settings = (
        "appendonly yes",
        "appendfsync always",
        "min-replicas-to-write 1",
        "min-replicas-max-lag 2",
        # A new leader takes no write until it has a replica, so it must not wait before it copies to one.
        "repl-diskless-sync-delay 0",
    )
    # Sentinel waits for a silent leader as long as Tercet does, and soon repeats an election that has failed.
    sentinel_settings = (f"sentinel down-after-milliseconds {SERVICE} 750", f"sentinel failover-timeout {SERVICE} 3000")

    def write(self, client: redis.Redis, key: str) -> bool:
        # WAITAOF covers the writes of its own connection, and a pipeline uses one.
        pipeline = client.pipeline(transaction=False)
        pipeline.set(key, 1)
        pipeline.waitaof(1, 1, 400)
        _, (local, replicas) = pipeline.execute()
        return bool(local and replicas)


def find_postgres() -> Path:
    if chosen := os.environ.get("TERCET_POSTGRES_BIN"):
        return Path(chosen)
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if not initdb:
        raise SystemExit("install PostgreSQL, or name the directory of its programs in TERCET_POSTGRES_BIN")
    return Path(initdb).parent


class Tercet(System):
    name = "Tercet, defaults"

    def __init__(self, work: Path, program: str) -> None:
        super().__init__(work)
        self.program = program
        postgres = find_postgres()
        as_nobody = ["setpriv", "--reuid=nobody", "--clear-groups"]
        secret = f"--cluster-secret={secrets.token_hex(32)}"
        workers = ",".join(machine.name for machine in self.machines)
        frontends = ",".join(f"{machine.address}:{FRONTEND_PORT}" for machine in self.machines)
        for machine in self.machines:
            shutil.chown(machine.directory, "nobody")
            data, host = f"{machine.directory}/postgres", machine.address
            initdb = [f"{postgres}/initdb", "--no-sync", "--auth=trust", "--username=tercet", "--encoding=UTF8", "--no-locale"]
            subprocess.run([*as_nobody, *initdb, data], cwd=machine.directory, stdout=subprocess.DEVNULL, check=True)
            machine.services = [
                # With mmap, a killed server leaves nothing in /dev/shm.
                [*as_nobody, f"{postgres}/postgres", "-D", data, "-k", data, "--dynamic_shared_memory_type=mmap"],
                [
                    program, "worker", secret, f"--id={machine.name}", f"--listen={host}:{WORKER_PORT}",
                    f"--frontends={frontends}", f"--postgres=host={data} user=tercet dbname=postgres",
                ],
                [
                    program, "frontend", secret, f"--workers={workers}", f"--listen={host}:{FRONTEND_PORT}",
                    f"--resp={host}:{DATA_PORT}", f"--sentinel={host}:{SENTINEL_PORT}", f"--rest={host}:{REST_PORT}",
                    "--protected-mode=no",
                ],
            ]

    def is_whole(self, leader: Machine) -> bool:
        command = [self.program, "status", "--json", f"--rest={leader.address}:{REST_PORT}"]
        status = json.loads(subprocess.run(command, capture_output=True).stdout or "{}")
        if not status.get("ready") or sum(frontend["ready"] for frontend in status["frontends"]) != 3:
            return False
        client = connect(leader, DATA_PORT)
        return bool(client.set("probe", 1) and client.wait(2, 1000) == 2)
