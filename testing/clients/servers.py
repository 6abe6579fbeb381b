"""Starts servers, and waits for them."""

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

HOST = "127.0.0.1"


def until(is_so: Callable[[], object], seconds: int = 180) -> bool:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            if is_so():
                return True
        except (redis.RedisError, redis.exceptions.RedisClusterException):
            pass
        time.sleep(0.1)
    return False


def ask(port: int, *words: object) -> Any:
    with redis.Redis(HOST, port, retry=Retry(NoBackoff(), 0), driver_info=None) as client:
        return client.execute_command(*words)


@contextmanager
def process(*command: str, **options: Any) -> Iterator["subprocess.Popen[str]"]:
    with subprocess.Popen(command, text=True, **{"stdout": subprocess.DEVNULL, **options}) as child:
        try:
            yield child
        finally:
            child.terminate()
