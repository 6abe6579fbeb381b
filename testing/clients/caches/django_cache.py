"""Django's cache framework with its Redis backend. See ../caches.py."""

import itertools
import os
import sys
import time

import redis
from django.conf import settings
from django.core.cache import cache

backend = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": os.environ["CACHE_URL"]}})

for number in itertools.count(1):
    time.sleep(0.05)
    try:
        cache.set_many({f"page{number}": os.urandom(20_000), "last": number})
        cache.get_many([f"page{number}", "last"])
        cache.delete("version")
        print("django", number, cache.get_or_set("version", number), cache.get_or_set("version", -number), flush=True)
    except redis.RedisError as error:
        print("django", error, file=sys.stderr)
