"""Adds jobs to a Celery or RQ queue, or works them off, and prints how many seconds that took."""

import multiprocessing
import os
import sys
import threading
import time

import redis
from celery import Celery, signals
from celery.contrib.testing.worker import start_worker
from rq import Queue, SimpleWorker

URL = os.environ["REDIS_URL"]
PAYLOAD = "x" * 100
RQ_WORKERS = 4

app = Celery(broker=URL, backend=URL)
queue = Queue(connection=redis.from_url(URL))


def length(text: str) -> int:
    return len(text)


task = app.task(length)


def celery_add(jobs: int) -> float:
    begun = time.perf_counter()
    for _ in range(jobs):
        task.delay(PAYLOAD)
    return time.perf_counter() - begun


def celery_work(jobs: int) -> float:
    """The time from the first result to the last, which leaves out the worker's start."""
    ends: list[float] = []
    done = threading.Event()

    def succeeded(**_: object) -> None:
        ends.append(time.perf_counter())
        if len(ends) == jobs:
            done.set()

    signals.task_success.connect(succeeded)
    with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        done.wait()
    return ends[-1] - ends[0]


def rq_add(jobs: int) -> float:
    begun = time.perf_counter()
    for _ in range(jobs):
        queue.enqueue(len, PAYLOAD, result_ttl=-1)
    return time.perf_counter() - begun


def rq_worker() -> None:
    SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="ERROR")


def rq_work(jobs: int) -> float:
    """Leaves out the workers' shutdown, which can take a minute."""
    expected = queue.finished_job_registry.count + jobs
    workers = [multiprocessing.get_context("fork").Process(target=rq_worker) for _ in range(RQ_WORKERS)]
    begun = time.perf_counter()
    for worker in workers:
        worker.start()
    while queue.finished_job_registry.count < expected and not any(worker.exitcode for worker in workers):
        time.sleep(0.02)
    seconds = time.perf_counter() - begun
    for worker in workers:
        worker.kill()
    assert queue.finished_job_registry.count == expected
    return seconds


if __name__ == "__main__":
    library, phase, count = sys.argv[1:]
    add, work = {"celery": (celery_add, celery_work), "rq": (rq_add, rq_work)}[library]
    print((add if phase == "add" else work)(int(count)), file=sys.__stdout__)
