# The cache store of Rails. See ../caches.py.

require "logger"
require "active_support/all"
require "redis"

Redis.silence_deprecations = true

# The store would hide that a deletion has failed.
cache = ActiveSupport::Cache.lookup_store(
  :redis_cache_store,
  url: ENV.fetch("CACHE_URL"), namespace: "rails", expires_in: 300, read_timeout: 30,
  error_handler: ->(exception:, **) { raise exception }
)

1.step do |number|
  sleep 0.05
  cache.fetch_multi("page#{number}", "page#{number - 1}") { Random.bytes(20_000) }
  cache.increment("rounds")
  number.even? ? cache.delete("version") : cache.delete_matched("vers*")
  first, second = cache.fetch("version") { number }, cache.fetch("version") { -number }
  $stdout.syswrite("rails #{number} #{first} #{second}\n")
rescue Redis::BaseError => error
  warn "rails #{error}"
end
