"""An application with Celery, for test_recipes.py. `python celery_shop.py` enqueues, and `celery -A celery_shop worker` works."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import django
import pytest
import redis
from celery import Celery, chain, group
from celery_outbox import outbox
from django.conf import settings
from django.db import models, transaction

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
django.setup()
app = Celery(broker=os.environ["REDIS_URL"])
app.conf.task_send_sent_event = True


class Order(models.Model):
    customer = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "orders"


@app.task(name="welcome")
def welcome(customer: str) -> None:
    with redis.from_url(os.environ["REDIS_URL"]) as store:
        store.rpush("ran", customer)


def order(customer: str) -> None:
    # manual: begin
    with transaction.atomic():
        Order.objects.create(customer=customer)
        welcome.apply_async([customer], connection=outbox)
    # manual: end


def order_in_every_way(prefix: str) -> None:
    order(f"{prefix} {os.environ['AWKWARD_TEXT']}")
    welcome.apply_async([f"{prefix} delayed"], countdown=0.5, connection=outbox)
    welcome.apply_async([f"{prefix} other queue"], queue="other", connection=outbox)
    welcome.apply_async([f"{prefix} with a priority"], priority=7, connection=outbox)
    group(welcome.si(f"{prefix} {nth} of two") for nth in ["first", "second"]).apply_async(connection=outbox)
    chain(welcome.si(f"{prefix} {nth} step") for nth in ["first", "second"]).apply_async(connection=outbox)


@contextmanager
def rolled_back() -> Iterator[None]:
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


if __name__ == "__main__":
    with pytest.raises(ValueError, match="cannot route"):
        welcome.apply_async(["routed"], exchange="news", routing_key="any", connection=outbox)
    with rolled_back():
        order_in_every_way("rolled back")
        order("released and rolled back")
    with transaction.atomic():
        order("before the savepoint")
        with rolled_back():
            order_in_every_way("rolled back to the savepoint")
        order_in_every_way("committed")
    order("last")
