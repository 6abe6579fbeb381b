"""RQ: jobs that succeed, fail and depend on others."""

import os

import redis
from rq import Queue, SimpleWorker


def test_a_worker_empties_its_queue():
    connection = redis.from_url(os.environ["REDIS_URL"])
    connection.flushall()
    queue = Queue(connection=connection)
    first = queue.enqueue("math.factorial", 5)
    second = queue.enqueue("math.gcd", 12, 18, depends_on=first)
    failing = queue.enqueue("math.sqrt", -1)

    SimpleWorker([queue], connection=connection).work(burst=True)

    assert (first.return_value(), second.return_value()) == (120, 6)
    assert queue.failed_job_registry.get_job_ids() == [failing.id]
    assert queue.count == 0
