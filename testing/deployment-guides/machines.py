"""Runs the steps of production.md, frontends.md and security.md on hosts with the Debian package."""

import json
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from control_plane import until
from hosts import WORK, Host, publish, sh, start_network, start_s3
from steps import Application, Shell, blocks, change_secrets, restore_everything

RULES = "deploy/prometheus/rules/tercet.yml"


def install(name: str) -> Host:
    host = Host(name)
    publish(host.address, name, f"{name}.example.org")
    host.put(WORK / "tercet.deb", "/tercet.deb")
    host.run("dpkg --install /tercet.deb")
    if name == "admin":
        host.put(WORK / "ssh", "/root/.ssh/id_ed25519")
        host.put(Path(RULES), f"/root/kv/{RULES}")
        host.run("echo StrictHostKeyChecking accept-new >~/.ssh/config")
    else:
        host.put(WORK / "ssh.pub", "/root/.ssh/authorized_keys")
        host.run("service ssh start; service postgresql start")
    host.put(Path(__file__).with_name("systemctl"), "/usr/bin/systemctl")
    return host


def query(expression: str) -> Any:
    url = f"http://admin:9090/api/v1/query?query={urllib.parse.quote(expression)}"
    return json.load(urllib.request.urlopen(url))["data"]["result"]


def firing(alert: str) -> str:
    return f'ALERTS{{alertname="{alert}",alertstate="firing"}}'


def await_ring(through: Host, workers: int) -> None:
    """Waits until this many workers have all copies."""

    def has_settled() -> bool:
        time.sleep(2)
        login = "--cacert /etc/tercet/ca.crt --password-file /etc/tercet/password"
        status = json.loads(through.run(f"tercet status --json {login} || true") or "{}")
        if not status.get("ready") or status["ring"].get("change") or status["partitions"]["under_replicated"]:
            return False
        return len([worker for worker in status["workers"] if worker["partitions"]]) == workers

    until(f"the ring has {workers} workers", has_settled)


def set_up(admin: Shell, machines: list[Host]) -> None:
    admin.run(*blocks("production", "1."))
    worker, frontend = blocks("production", "2.")
    for host in machines:
        # The worker's doctor misses the frontends, as the manual says.
        Shell(*host.enter).run("set +e", worker, "set -e", frontend)
    assert admin.run(*blocks("production", "3.")).endswith("OK\nOK\n")
    assert admin.run(*blocks("production", "4.")).count("=> 1 ") == 6
    admin.run(*blocks("production", "5."))
    assert admin.run(*blocks("production", "6.")).endswith("intact\n")


def lose_a_shard(admin: Shell, machines: list[Host]) -> None:
    """A frontend is lost while too few workers are left to give its shards to another."""
    machines[1].run("systemctl stop tercet-worker")
    # While Prometheus still reaches the frontend, it counts as serving its slots.
    for other in machines[:2]:
        machines[2].run(f"ip route add blackhole {other.address}")
    until("the quorum is missed", lambda: query(firing("QuorumLost")))
    machines[2].set_connected(False)
    machines[2].run("ip route flush type blackhole")
    until("the alert fires", lambda: query(firing("ShardUnserved")))
    admin.run("promtool query instant http://localhost:9090 ALERTS", "tercet status || true")
    machines[1].run("systemctl start tercet-worker")
    until("the alert ends", lambda: not query(firing("ShardUnserved")))
    print("== ShardUnserved fired, and ended when the worker was back")
    machines[2].set_connected(True)
    await_ring(machines[2], 3)


def grow_and_lose_a_zone(admin: Shell, application: Application, machines: list[Host]) -> None:
    added = [install(f"kv{n}") for n in (4, 5, 6)]
    with application.working("Three more workers"):
        admin.run(*blocks("production", "Three zones"))
        for host in added:
            Shell(*host.enter).run(blocks("production", "2.")[0])
        await_ring(machines[1], 6)
    for event, is_connected, workers in [("A zone is lost", False, 4), ("It returns", True, 6)]:
        with application.working(event, may_repeat=not is_connected):
            for host in (machines[0], added[0]):
                host.set_connected(is_connected)
            await_ring(machines[1], workers)
        admin.run("tercet status --rest https://kv2:8080")


def main() -> None:
    start_network()
    start_s3()
    sh("ssh-keygen -t ed25519 -N '' -f ssh")
    own, *machines = map(install, ["admin", "kv1", "kv2", "kv3"])
    admin = Shell(*own.enter)
    set_up(admin, machines)

    announce, split = blocks("frontends", "On separate machines")
    admin.run(announce)
    application = Application(blocks("frontends", "On separate machines", "python")[0], own.path("/root/kv"))
    with application.working("Six shards"):
        admin.run(split)
    change_secrets(admin, application, [host.name for host in machines])
    restore_everything(admin, application, "tercet")
    alerts = query('last_over_time(ALERTS{alertname=~"Shard.*|Archive.*",alertstate="firing"}[1d])')
    assert not alerts, f"planned work has raised {alerts}"
    lose_a_shard(admin, machines)
    grow_and_lose_a_zone(admin, application, machines)
    admin.run("tercet archive verify s3://bucket/tercet", "tercet archive status s3://bucket/tercet")
    print("the steps for separate machines work")


if __name__ == "__main__":
    main()
