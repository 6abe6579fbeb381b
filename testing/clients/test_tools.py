"""The modes of redis-cli, all tests of redis-benchmark, and redis_exporter. Each is taken from PATH."""

import contextlib
import os
import shutil
import socket
import subprocess
import time
import urllib.request

import pytest
import redis

URL = os.environ["REDIS_URL"]
LIBRARY = "#!lua name=tools\nredis.register_function('tools_one', function() return 1 end)"


@pytest.fixture
def client():
    with redis.from_url(URL, decode_responses=True, socket_timeout=60) as client:
        client.flushall()
        client.set("text", "value", ex=3600)
        client.rpush("list", 1, 2, 3)
        client.xadd("stream", {"a": 1})
        yield client
        client.config_set("maxmemory-policy", "noeviction")


def tool(*names):
    path = next(filter(None, map(shutil.which, names)), None)
    give_up = pytest.fail if "REQUIRE_TEST_TOOLS" in os.environ else pytest.skip
    return path or give_up(f"{names[0]} is not installed")


def run(*command, input=""):
    done = subprocess.run(command, input=input, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done
    return done.stdout + done.stderr


def cli(*args, input=""):
    return run(tool("redis-cli"), "-u", URL, *args, input=input)


@contextlib.contextmanager
def running(*command):
    """The output of a program that does not end by itself."""
    command = ["timeout", "60", "stdbuf", "-oL", *command]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process.stdout
        finally:
            process.terminate()


def shows(output, text):
    return any(text in line for line in output)


@pytest.mark.parametrize(
    "args, input, expected",
    [
        ("--scan --pattern l*", "", "list\n"),
        ("--bigkeys", "", "has 3 items"),
        ("--memkeys", "", "Sampled 3 keys"),
        ("--hotkeys", "", "hot key found"),
        ("--csv LRANGE list 0 -1", "", '"1","2","3"'),
        ("--json CONFIG GET databases", "", '{"databases":"16"}'),
        ("-c -x APPEND text", "more", "9"),
        ("--pipe", "INCR n\r\n" * 10, "errors: 0, replies: 10"),
        ("--eval /dev/stdin text , !", "return redis.call('GET', KEYS[1]) .. ARGV[1]", "value!"),
        ("-3 --show-pushes yes", "CLIENT TRACKING ON\nGET text\nDEL text\nPING\n", "invalidate"),
    ],
)
def test_cli_modes_that_end(client, args, input, expected):
    client.config_set("maxmemory-policy", "allkeys-lfu")
    assert expected in cli(*args.split(), input=input)


@pytest.mark.parametrize(
    "args, expected",
    [
        ("--stat", "(+"),
        ("--no-raw --latency -i 1 --csv", ","),
        ("--no-raw --latency-history -i 1", "seconds range"),
        ("--latency-dist", "milliseconds"),
        ("--lru-test 100", "Gets/sec"),
        ("--replica", "cannot feed a replica"),
    ],
)
def test_cli_modes_that_go_on(client, args, expected):
    with running(tool("redis-cli"), "-u", URL, *args.split()) as output:
        assert shows(output, expected)


@pytest.mark.parametrize("args", ["MONITOR", "SUBSCRIBE news", "-3 PSUBSCRIBE n*"])
def test_cli_listens(client, args):
    with running(tool("redis-cli"), "-u", URL, *args.split()) as output:
        output.readline()
        client.publish("news", "headline")
        assert shows(output, "headline")


@pytest.mark.parametrize("mode, keys", [("--rdb", 3003), ("--functions-rdb", 0)])
def test_cli_downloads_a_valid_rdb_file(client, tmp_path, mode, keys):
    client.function_load(LIBRARY, replace=True)
    cli("-n", "1", "--pipe", input="".join(f"SET k{n} {n:01000}\r\n" for n in range(3000)))
    cli(mode, tmp_path / "dump.rdb")
    client.function_delete("tools")
    report = run(tool("redis-check-rdb"), tmp_path / "dump.rdb")
    assert "Checksum OK" in report and f" {keys} keys read" in report
    assert LIBRARY.encode() in (tmp_path / "dump.rdb").read_bytes()


def test_benchmark_runs_all_its_tests(client):
    report = run(tool("redis-benchmark"), "-u", URL, "-n", "200", "-c", "4", "--csv")
    assert len(report.splitlines()) > 20 and all(line.startswith('"') for line in report.splitlines())


def test_exporter_scrapes_without_an_error(client):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = "%s:%d" % free.getsockname()
    options = ["-export-client-list", "-include-config-metrics", "-check-keys=l*", "-check-streams=stream"]
    exporter = tool("redis_exporter", "prometheus-redis-exporter")
    http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    metrics, deadline = "", time.monotonic() + 30
    with running(exporter, f"-redis.addr={URL}", f"-web.listen-address={address}", *options):
        while not metrics and time.monotonic() < deadline:
            try:
                metrics = http.open(f"http://{address}/metrics").read().decode()
            except OSError:
                time.sleep(0.1)
    for sample in [
        "redis_up 1",
        'redis_exporter_last_scrape_error{err=""} 0',
        'redis_db_keys{db="db0"} 3',
        'redis_key_size{db="db0",key="list"} 3',
        'redis_stream_length{db="db0",stream="stream"} 1',
        'redis_commands_total{cmd="rpush"}',
        "redis_config_maxclients",
        "redis_slowlog_length",
    ]:
        assert sample in metrics
