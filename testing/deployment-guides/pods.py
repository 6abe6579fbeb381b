"""Runs kubernetes.md and security.md on Kubernetes' API server and controllers, with a stand-in for the nodes."""

import base64
import os
import shlex
import ssl
import subprocess
import threading
import traceback
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress
from typing import Any

from control_plane import CORE, JOB, Kubernetes, until
from hosts import WORK, Host, publish, sh, start_network, start_s3
from steps import Application, Shell, blocks, change_secrets, restore_everything

TERCET = WORK / "package/usr/bin/tercet"
# `kubectl exec POD -- COMMAND` needs a kubelet.
KUBECTL = 'kubectl() { if [[ $1 == exec ]]; then sh ~/"$2".exec "${@:4}"; else command kubectl "$@"; fi; }'


class Pod:
    """A new host with a new address, which runs the pod's command with its variables and Secrets."""

    def __init__(self, cluster: Kubernetes, pod: Any) -> None:
        self.cluster, self.name, self.uid = cluster, pod["metadata"]["name"], pod["metadata"]["uid"]
        self.host, self.was_ready, spec = Host(self.name), False, pod["spec"]
        [self.container] = spec["containers"]
        publish(self.host.address, f"{self.name}.{spec['subdomain']}.default.svc")
        self.host.put(TERCET, "/usr/bin/tercet")
        self.mount_secrets(spec["volumes"])
        self.sidecars = [self.start_postgres(sidecar) for sidecar in spec.get("initContainers", [])]
        if self.sidecars:
            probe = [*self.host.enter, "pg_isready", "--quiet", "--username=tercet"]
            until("the sidecar has started", lambda: subprocess.call(probe) == 0)
        # A worker beside a sidecar has the sidecar's user.
        user = ["setpriv", f"--reuid={'postgres' if self.sidecars else 10001}", "--regid=10001", "--clear-groups"]
        enter = [*self.host.enter, *user, "env", "-i", *self.variables(self.container)]
        (WORK / f"{self.name}.exec").write_text(f'exec {shlex.join(enter)} "$@"')
        self.process = self.start(*enter, "tercet", *map(self.expand, self.container["args"]))

    def expand(self, text: str) -> str:
        return text.replace("$(POD)", self.name)

    def secret(self, name: str) -> dict[str, str]:
        data = self.cluster.call(f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def variables(self, container: Any) -> list[str]:
        values = {entry["name"]: self.expand(entry["value"]) for entry in container["env"] if "value" in entry}
        for source in container.get("envFrom", []):
            values |= self.secret(source["secretRef"]["name"])
        return [f"{name}={value}" for name, value in values.items()]

    def mount_secrets(self, volumes: Any) -> None:
        places = {mount["name"]: self.host.path(mount["mountPath"]) for mount in self.container["volumeMounts"]}
        for volume in volumes:
            places[volume["name"]].mkdir(parents=True, exist_ok=True)
            if "secret" in volume:
                for key, value in self.secret(volume["secret"]["secretName"]).items():
                    (places[volume["name"]] / key).write_text(value)

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        with open(WORK / f"{self.name}.log", "a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def start_postgres(self, sidecar: Any) -> subprocess.Popen[bytes]:
        """Does what PostgreSQL's image would, on the data of the pod's predecessor."""
        sh(f"[ ! -d {self.name}.data ] || mv {self.name}.data {self.host.path('/postgres/data')}")
        self.host.run("chown postgres /postgres /run/postgresql")
        script = """PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
            if [ ! -d $PGDATA ]; then
                initdb --username=$POSTGRES_USER --auth=$POSTGRES_HOST_AUTH_METHOD $POSTGRES_INITDB_ARGS
                echo CREATE DATABASE $POSTGRES_USER | postgres --single postgres
            fi
            exec "$@"
        """
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        return self.start(*self.host.enter, *self.variables(sidecar), *user, "sh", "-ec", script, "sh", *sidecar["args"])

    def is_ready(self) -> bool:
        assert self.process.poll() is None, f"{self.name} has ended"
        probe = self.container["readinessProbe"]["httpGet"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == probe["port"]]
        # A kubelet does not verify certificates either.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        url = f"{probe['scheme']}://{self.host.address}:{port}{probe['path']}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=3, context=tls):
            return True
        return False

    def stop(self) -> None:
        if "lifecycle" in self.container:
            self.host.run(shlex.join(self.container["lifecycle"]["preStop"]["exec"]["command"]))
        for process in [self.process, *self.sidecars]:
            # nsenter does not pass signals on.
            sh(f"kill $(pgrep --parent {process.pid})")
            assert process.wait() == 0
        if self.sidecars:
            sh(f"mv {self.host.path('/postgres/data')} {self.name}.data")
        self.host.process.kill()


class Nodes(threading.Thread):
    """Runs the pods and the job that the API server lists. The Service's name leads to one ready frontend."""

    def __init__(self, cluster: Kubernetes) -> None:
        super().__init__(daemon=True)
        self.cluster, self.stopping = cluster, threading.Event()
        self.pods: dict[str, Pod] = {}
        self.job: subprocess.Popen[bytes] | None = None

    def route_service(self) -> None:
        ready = [pod for pod in self.pods.values() if pod.was_ready and "frontend" in pod.name]
        if ready:
            publish(ready[0].host.address, "kv-tercet.default.svc")

    def tend_pods(self) -> None:
        for name, wanted in self.cluster.pods().items():
            if name in self.pods and self.pods[name].uid != wanted["metadata"]["uid"]:
                evicted = self.pods.pop(name)
                self.route_service()
                evicted.stop()
            if name not in self.pods:
                self.pods[name] = Pod(self.cluster, wanted)
            pod = self.pods[name]
            if not pod.was_ready and pod.is_ready():
                pod.was_ready = True
                self.route_service()
                self.cluster.set_ready(name, True)

    def tend_job(self) -> None:
        if self.job is None:
            with suppress(urllib.error.HTTPError):
                if not self.cluster.call(JOB)["status"]:
                    self.job = self.cluster.run_job(TERCET)
        elif self.job.poll() is not None:
            assert self.job.returncode == 0
            self.cluster.complete_job()
            self.job = None

    def run(self) -> None:
        try:
            while not self.stopping.wait(1):
                self.tend_pods()
                self.tend_job()
        except Exception:
            # Helm would wait for half an hour.
            traceback.print_exc()
            os._exit(1)

    def stop(self) -> None:
        self.stopping.set()
        self.join()


def main(stack: ExitStack) -> None:
    start_network()
    start_s3()
    cluster = Kubernetes(stack, TERCET, 6443)
    nodes, admin = Nodes(cluster), Shell("env", f"KUBECONFIG={cluster.dir}/config")
    nodes.start()
    stack.callback(nodes.stop)
    admin.run(KUBECTL)
    for step in ("1.", "2.", "3.", "4.", "5."):
        admin.run(*blocks("kubernetes", step))
    tercet = "kubectl exec kv-tercet-frontend-0 -- tercet"
    until("there are six shards", lambda: len(admin.run(f"{tercet} shards").splitlines()) == 6)

    application = Application(blocks("kubernetes", "3.", "python")[0], WORK / "kv")
    first = {pod.uid for pod in nodes.pods.values()}
    change_secrets(admin, application, [f"kv-tercet-frontend-{n}.kv-tercet-frontend.default.svc" for n in range(3)])
    assert first.isdisjoint(pod.uid for pod in nodes.pods.values())
    restore_everything(admin, application, tercet)
    print("the steps for Kubernetes work")


if __name__ == "__main__":
    with ExitStack() as cleanup:
        main(cleanup)
