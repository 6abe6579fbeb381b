"""Hosts on one bridge, each with its own network, processes and copy of a clean Debian. Start it through `run`."""

import itertools
import json
import os
import shutil
import subprocess
from pathlib import Path

from control_plane import until

WORK = Path.home()
BRIDGE = "192.0.2.1"
NUMBERS = itertools.count(2)
ADDRESSES = {"localhost": "127.0.0.1"}


def sh(script: str) -> str:
    return subprocess.check_output(["bash", "-ec", script], cwd=WORK, text=True)


def publish(address: str, *names: str) -> None:
    ADDRESSES.update(dict.fromkeys(names, address))
    # In place and with lines of one length, since the hosts read the file meanwhile.
    with open(WORK / "hosts", "r+") as file:
        file.write("".join(f"{ip:15} {name}\n" for name, ip in ADDRESSES.items()))


def start_network() -> None:
    assert os.getpid() == 1, "this would change the machine's own network"
    sh(f"""touch hosts; mount --bind hosts /etc/hosts
        ip link set lo up; ip link add lan address 02:00:00:00:00:01 up type bridge
        ip address add {BRIDGE}/24 dev lan""")


def start_s3() -> None:
    """Serves the manual's bucket at the manual's endpoint."""
    login = {"accessKey": os.environ["AWS_ACCESS_KEY_ID"], "secretKey": os.environ["AWS_SECRET_ACCESS_KEY"]}
    identity = {"name": "tercet", "credentials": [login], "actions": ["Read", "Write", "List"]}
    sh("tercet certs s3 --host s3.example.org")
    # It needs a host of its own, because it keeps sockets with fixed names in /tmp.
    host = Host("s3")
    publish(host.address, "s3.example.org")
    host.put(Path(sh("command -v weed").strip()), "/usr/bin/weed")
    for kind in ("crt", "key"):
        host.put(WORK / f"s3/s3.example.org.{kind}", f"/s3.{kind}")
    host.path("/s3.json").write_text(json.dumps({"identities": [identity]}))
    host.run(f"""weed server -dir=/srv -ip={host.address} -master.telemetry=false \
        -master.volumeSizeLimitMB=100 -volume.max=40 \
        -s3 -s3.config=/s3.json -s3.port=443 -s3.cert.file=/s3.crt -s3.key.file=/s3.key &>/var/log/s3.log &""")
    until("SeaweedFS listens", lambda: host.run("ss -Hltn sport = 443"))
    host.run(f"weed shell -master={host.address}:9333 -filer={host.address}:8888 <<<'s3.bucket.create -name bucket'")


class Host:
    def __init__(self, name: str) -> None:
        number = next(NUMBERS)
        self.name, self.address, self.link = name, f"192.0.2.{number}", f"host{number}"
        place = WORK / f"{name}.{number}"
        self.root = place / "root"
        sh(f"""mkdir -p {place}/{{root,changes,work}}; cd {place}
            mount -t overlay overlay -o lowerdir=../clean,upperdir=changes,workdir=work root
            touch root/etc/hosts; mount --bind ../hosts root/etc/hosts; : >root/etc/resolv.conf
            mount -t tmpfs tmpfs root/dev/shm
            install -D -m 644 ../s3/ca.crt root/etc/ssl/certs/ca-certificates.crt""")
        spaces = ["--net", "--uts", "--ipc", "--pid", "--mount"]
        # As the first process, the shell reaps daemons that have ended.
        init = f"mount -t proc proc /proc; hostname {name}; echo; sleep infinity & wait"
        command = ["unshare", *spaces, "--kill-child", f"--root={self.root}", "bash", "-c", init]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self.process.stdout and self.process.stdout.readline()
        pid = int(sh(f"pgrep --parent {self.process.pid}"))
        self.enter = ["nsenter", f"--target={pid}", *spaces, "--root", "--wd", "env", "HOME=/root"]
        sh(f"ip link add {self.link} up master lan type veth peer eth0 netns {pid}")
        self.run(f"ip link set lo up; ip link set eth0 up; ip address add {self.address}/24 dev eth0")

    def run(self, script: str) -> str:
        return subprocess.check_output([*self.enter, "bash", "-ec", script], text=True)

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def put(self, source: Path, inside: str) -> None:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, self.path(inside))

    def set_connected(self, is_connected: bool) -> None:
        sh(f"ip link set {self.link} {'up' if is_connected else 'down'}")
