"""Machines that are network namespaces on one bridge, and the faults that befall them."""

import ctypes
import itertools
import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

CLONE_NEWNET = 0x40000000
NUMBERS = itertools.count(2)


def ip(words: str) -> str:
    return subprocess.check_output(["ip", *words.split()], text=True)


def start_network() -> None:
    if os.getpid() != 1:
        raise SystemExit("start this through `run`, or it would change the machine's own network")
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    ip("link add lan address 02:00:00:00:00:01 up type bridge")
    ip("address add 192.0.2.1/24 dev lan")


class Machine:
    def __init__(self, work: Path) -> None:
        number = next(NUMBERS)
        self.name, self.address = f"m{number}", f"192.0.2.{number}"
        self.directory = work / self.name
        self.directory.mkdir()
        self.services: list[list[str]] = []
        self.children: list[subprocess.Popen[bytes]] = []
        ip(f"netns add {self.name}")
        ip(f"link add {self.name} up master lan type veth peer name eth0 netns {self.name}")
        for words in (f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            ip(f"-n {self.name} {words}")

    def enter(self) -> None:
        """Moves the calling thread into this machine's network. It is cut off with it, but never killed or paused."""
        with open(f"/run/netns/{self.name}") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns has failed")

    def boot(self) -> None:
        with open(self.directory / "log", "a") as log:
            for service in self.services:
                command = ["ip", "netns", "exec", self.name, *service]
                self.children.append(subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log))

    def send(self, number: signal.Signals) -> None:
        for pid in ip(f"netns pids {self.name}").split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        while self.children:
            self.children.pop().wait()

    def cut(self) -> None:
        """Drops all packets from and to the other machines, without telling either side."""
        ip(f"link set {self.name} nomaster")

    def join(self) -> None:
        ip(f"link set {self.name} master lan")

    def pause(self) -> None:
        self.send(signal.SIGSTOP)

    def resume(self) -> None:
        self.send(signal.SIGCONT)


# How each fault begins, and how it ends.
FAULTS: dict[str, tuple[Callable[[Machine], None], Callable[[Machine], None]]] = {
    "kill": (Machine.kill, Machine.boot),
    "cut": (Machine.cut, Machine.join),
    "pause": (Machine.pause, Machine.resume),
}
