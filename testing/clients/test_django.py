"""Django's cache framework with its Redis backend."""

import os

from django.core.cache.backends.redis import RedisCache


def test_the_cache_stores_counts_and_forgets():
    cache = RedisCache(os.environ["REDIS_URL"], {})
    cache.clear()
    cache.set_many({"user": {"name": "Ada"}, "visits": 1}, timeout=600)
    assert not cache.add("user", None)
    assert cache.incr("visits", 2) == 3
    assert cache.get_many(["user", "visits", "none"]) == {"user": {"name": "Ada"}, "visits": 3}
    assert cache.touch("visits", 0) and "visits" not in cache
    cache.delete_many(["user", "none"])
    assert cache.get_or_set("user", "Grace") == "Grace"
