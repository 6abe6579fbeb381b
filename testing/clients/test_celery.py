"""Celery, with Tercet as its broker and its result backend."""

import os

from celery import Celery, chord
from celery.contrib.testing.worker import start_worker

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task
def square(n):
    return n * n


@app.task
def total(numbers):
    return sum(numbers)


def test_a_worker_runs_tasks_chains_and_chords():
    with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        assert square.delay(7).get(timeout=60) == 49
        assert (square.s(2) | square.s())().get(timeout=60) == 16
        assert chord(square.s(n) for n in range(10))(total.s()).get(timeout=60) == 285
