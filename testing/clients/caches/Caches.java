package caches;

import java.time.Duration;
import org.springframework.cache.Cache;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Spring's cache manager for Redis. See ../caches.py. */
public class Caches {
    private Caches() {}

    public static void main(String[] arguments) throws InterruptedException {
        var server = LettuceConnectionFactory.createRedisConfiguration(System.getenv("CACHE_URL"));
        var connections = new LettuceConnectionFactory(server);
        connections.start();
        // By default, a write returns before the server has it, and so could overtake the next one.
        var writer = RedisCacheWriter.create(connections, it -> it.immediateWrites());
        var defaults = RedisCacheConfiguration.defaultCacheConfig().entryTtl(Duration.ofMinutes(5));
        var manager = RedisCacheManager.builder(writer).cacheDefaults(defaults).build();
        for (int number = 1; ; number++) {
            Thread.sleep(50);
            try {
                round(manager.getCache("pages"), manager.getCache("versions"), number);
            } catch (RuntimeException error) {
                System.err.println("spring " + error);
            }
        }
    }

    private static void round(Cache pages, Cache versions, int number) {
        pages.putIfAbsent(number, new byte[20_000]);
        if (number % 2 == 0) {
            versions.evictIfPresent("version");
        } else {
            versions.invalidate();
        }
        var first = versions.get("version", () -> number);
        var second = versions.get("version", () -> -number);
        System.out.println("spring " + number + " " + first + " " + second);
    }
}
