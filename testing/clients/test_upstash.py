"""Upstash's libraries for Python, given nothing but the address."""

import os

import pytest
from upstash_ratelimit import FixedWindow, Ratelimit, SlidingWindow, TokenBucket
from upstash_redis import Redis
from upstash_redis.errors import UpstashError


@pytest.fixture
def upstash():
    with Redis(url=os.environ["REST_URL"], token="any") as client:
        client.flushall()
        yield client


def test_values_and_errors_come_back(upstash):
    assert upstash.set("k", "grüß ✓", ex=1000)
    assert upstash.mget("k", "none") == ["grüß ✓", None]
    upstash.hset("h", values={"state": "OK", "n": 1})
    assert upstash.hgetall("h") == {"state": "OK", "n": "1"}
    upstash.zadd("z", {"a": 0.1})
    assert upstash.zrange("z", 0, -1, withscores=True) == [("a", 0.1)]
    with pytest.raises(UpstashError, match="WRONGTYPE"):
        upstash.lpop("h")


@pytest.mark.parametrize("kind", ["pipeline", "multi"])
def test_several_commands(upstash, kind):
    assert getattr(upstash, kind)().set("a", 5).decr("a").incr("b").exec() == [True, 4, 1]


@pytest.mark.parametrize(
    "limiter", [FixedWindow(2, 10000, "d"), SlidingWindow(2, 10000, "d"), TokenBucket(2, 2, 10000, "d")]
)
def test_a_limiter_admits_two(upstash, limiter):
    limit = Ratelimit(upstash, limiter)
    assert [limit.limit("ada").allowed for _ in range(3)] == [True, True, False]
