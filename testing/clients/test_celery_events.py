"""Celery's events and remote control, which Flower and `celery events` are built on."""

import os

from celery import Celery
from celery.contrib.testing.worker import start_worker

app = Celery(broker=os.environ["REDIS_URL"], set_as_current=False)
app.conf.update(worker_send_task_events=True, task_default_queue="observed")


@app.task(shared=False)
def double(n):
    return 2 * n


def test_a_receiver_follows_a_task():
    seen = []

    def on_event(event):
        # The first heartbeat proves that the receiver is subscribed.
        if not seen:
            double.delay(21)
        seen.append(event["type"])
        receiver.should_stop = event.get("result") == "42" or len(seen) > 30

    worker = start_worker(app, perform_ping_check=False, without_heartbeat=False, shutdown_timeout=60)
    with worker, app.connection() as connection:
        receiver = app.events.Receiver(connection, handlers={"*": on_event})
        receiver.capture(timeout=60)
        assert len(app.control.ping(timeout=60, limit=1)) == 1
    of_task = [kind for kind in seen if kind.startswith("task-")]
    assert of_task == ["task-received", "task-started", "task-succeeded"]
