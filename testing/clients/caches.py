"""Takes the caches of Rails, Django and Spring through takeovers, beside a job queue on the same server.

    TERCET=target/debug/tercet testing/clients/run --caches PORT

The cluster takes four ports from PORT on. Its database 1 is a cache, which is so small that it keeps evicting. Sidekiq
uses database 0, and must neither lose nor double a job.

The programs are in caches/. In its round N, each one caches a new page, and deletes the key `version`. It then fetches
that key twice, with N and with -N as the value to compute on a miss, and prints its name, N and both results. So the
first result must be N, and the second is N after a hit.
"""

import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path

import redis

from servers import HOST, await_frontends, paused, process, tercet_up, until

RESP, REST = int(sys.argv[1]), int(sys.argv[1]) + 2
LOG = Path("target/caches.log")
PASSWORD = "secret"
JOBS = "sidekiq/balanced"
CACHES = ["rails", "django", "spring"]
PROGRAMS = [
    ["ruby", "caches/rails.rb"],
    [sys.executable, "caches/django_cache.py"],
    ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "caches.Caches"],
    ["ruby", "recipes/jobs.rb"],
    ["sidekiq", "-r", "./recipes/jobs.rb"],
]
# A program works once it has made this many hits, or run this many jobs.
STEPS = 20


class Progress:
    """What the programs have printed."""

    def __init__(self) -> None:
        self.steps: Counter[str] = Counter()
        self.jobs: list[str] = []
        self.wrong: list[str] = []

    def follow(self, lines: Iterable[str]) -> None:
        with suppress(ValueError):  # The pipe is closed at the end of the run.
            for line in lines:
                match line.split():
                    case [name, number] if name == JOBS:
                        self.jobs.append(number)
                        self.steps[name] += 1
                    case [name, number, first, second] if name in CACHES:
                        if first != number or second not in (number, f"-{number}"):
                            self.wrong.append(line.strip())
                        self.steps[name] += second == number

    def await_steps(self, when: str) -> None:
        goals = {name: self.steps[name] + STEPS for name in [*CACHES, JOBS]}

        def stuck() -> list[str]:
            return [name for name, goal in goals.items() if self.steps[name] < goal]

        assert until(lambda: not stuck(), 300), f"{', '.join(stuck())} made no progress {when}"
        print(f"the caches have hits and the jobs run {when}", flush=True)


def check(stack: ExitStack) -> None:
    os.environ |= {"TERCET_PASSWORD": PASSWORD, "TERCET_CACHE_DATABASES": "1", "TERCET_CACHE_MAXMEMORY": "1000000"}
    _, tercet = stack.enter_context(tercet_up("--workers=3", "--frontends=2", f"--resp={HOST}:{RESP}", f"--rest={HOST}:{REST}"))
    names = await_frontends(tercet)
    # All clients use the standby, which keeps their connections when it takes over.
    [port] = [it["address"].rpartition(":")[2] for it in tercet("status")["frontends"] if it["name"] == names["standby"]]
    env = os.environ | {"REDIS_HOST": HOST, "REDIS_PORT": port, "REDIS_PASSWORD": PASSWORD}
    env["CACHE_URL"] = f"redis://:{PASSWORD}@{HOST}:{port}/1"
    log, progress = stack.enter_context(LOG.open("w")), Progress()
    for command in PROGRAMS:
        program = stack.enter_context(process(*command, env=env, stdout=subprocess.PIPE, stderr=log))
        threading.Thread(target=progress.follow, args=[program.stdout], daemon=True).start()
    progress.await_steps("at the start")

    tercet("node", "kill", names["active"])
    progress.await_steps("after the active frontend was killed")
    tercet("node", "start", names["active"])
    await_frontends(tercet)
    tercet("failover")
    assert until(lambda: await_frontends(tercet) == names), "the first frontend has not become active again"
    progress.await_steps("after a planned failover")
    with paused(next(node["pid"] for node in tercet("node", "list") if node["id"] == names["active"])):
        progress.await_steps("while the active frontend is paused")
    progress.await_steps("after it has woken")

    witness = stack.enter_context(redis.Redis(HOST, int(port), password=PASSWORD, decode_responses=True))
    jobs = list(progress.jobs)
    stored = Counter(witness.lrange(JOBS, 0, -1))
    assert not progress.wrong, f"a cache gave a replaced value: {progress.wrong}"
    # The newest jobs may still be running, and the producer logs each one that it could not add.
    missing = [number for number in range(len(jobs) - STEPS) if str(number) not in stored]
    assert len(missing) <= LOG.read_text().count(f"{JOBS} "), f"these jobs were lost: {missing}"
    assert all(stored[number] == 1 for number in jobs), f"the result of a job was lost or doubled: {stored}"
    assert witness.info("stats")["tercet_cache_evicted_keys"] > 0, "the cache has never been full"
    print(", ".join(f"{name}: {count}" for name, count in progress.steps.items()))


if __name__ == "__main__":
    print(f"The programs' errors go to testing/clients/{LOG}", flush=True)
    with ExitStack() as resources:
        check(resources)
