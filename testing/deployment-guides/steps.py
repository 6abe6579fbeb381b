"""The manual's examples, a shell that runs them, and an application that works meanwhile."""

import contextlib
import re
import shlex
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis
from control_plane import until

KEYS = [f"counter:{n}" for n in range(24)]


def blocks(page: str, heading: str, language: str = "sh") -> list[str]:
    """Returns the examples between the heading that begins with these words and the next heading, at any level."""
    sections = re.split(r"\n##+ ", Path(f"docs/{page}.md").read_text())
    [section] = [text for text in sections if text.startswith(heading)]
    found = re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no example under {heading}"
    return found


class Shell:
    """Keeps its variables and functions from one step to the next."""

    def __init__(self, *enter: str) -> None:
        self.bash = subprocess.Popen([*enter, "bash", "-e"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, *scripts: str) -> str:
        assert self.bash.stdin and self.bash.stdout
        script, output = "\n".join(scripts), ""
        print(time.strftime("%T $"), script.splitlines()[0])
        print(f"eval {shlex.quote(script)} </dev/null; echo step done", file=self.bash.stdin, flush=True)
        for line in self.bash.stdout:
            if line == "step done\n":
                return output
            print(line, end="")
            output += line
        raise RuntimeError(f"this step failed:\n{script}")


class Application:
    """Increments counters in all shards, through the client that an example creates."""

    def __init__(self, example: str, files: Path) -> None:
        self.example, self.files = example.replace("ca.crt", str(files / "ca.crt")), files
        self.counts = dict.fromkeys(KEYS, 0)
        self.delays: list[float] = []
        self.failures: list[str] = []
        self.connect()

    def connect(self) -> None:
        """Takes the present password, as a new deployment would."""
        names: dict[str, Any] = {"redis": redis, "password": (self.files / "shop-password").read_text().strip()}
        exec(self.example, names)
        self.client = names["r"]

    def increment(self, key: str, may_repeat: bool) -> None:
        begun = time.monotonic()
        try:
            count = self.client.incr(key)
            if count - self.counts[key] not in ((1, 2) if may_repeat else (1,)):
                self.failures.append(f"{key} went from {self.counts[key]} to {count}")
            self.counts[key] = count
        except Exception as error:
            self.failures.append(f"{time.strftime('%T')} {error!r}")
        self.delays.append(time.monotonic() - begun)

    def proceed(self) -> None:
        wanted = len(self.delays) + len(KEYS)
        until("each key is used", lambda: len(self.delays) > wanted)

    @contextlib.contextmanager
    def working(self, during: str, may_repeat: bool = False) -> Iterator[None]:
        """No command may fail or be lost. With `may_repeat`, the client may resend one whose reply a crash took."""
        self.delays, done = [], threading.Event()

        def work() -> None:
            while not done.wait(0.02):
                self.increment(KEYS[len(self.delays) % len(KEYS)], may_repeat)

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        self.proceed()
        yield
        self.proceed()
        done.set()
        thread.join()
        print(f"== {during}: {len(self.failures)} of {len(self.delays)} failed; slowest {max(self.delays):.1f} s")
        assert not self.failures, self.failures


def change_secrets(admin: Shell, application: Application, frontends: list[str]) -> None:
    def logins(user: str, password: str) -> int:
        accepted, authority = 0, str(application.files / "ca.crt")
        for host in frontends:
            with contextlib.suppress(redis.AuthenticationError):
                redis.Redis(host, username=user, password=password.strip(), ssl=True, ssl_ca_certs=authority).ping()
                accepted += 1
        return accepted

    for heading, user, file in [
        ("A user's password", "shop", application.files / "shop-password"),
        ("The password of `default`", "default", application.files / "password"),
    ]:
        add, remove = blocks("security", heading)
        with application.working(heading):
            old = file.read_text()
            admin.run(add)
            assert logins(user, old) == logins(user, file.read_text()) == len(frontends)
            application.connect()
            application.proceed()
            admin.run(remove)
            assert (logins(user, old), logins(user, file.read_text())) == (0, len(frontends))
    with application.working("The cluster's secret"):
        for step in blocks("security", "The cluster's secret"):
            admin.run(step)


def restore_everything(admin: Shell, application: Application, tercet: str) -> None:
    moment = admin.run("date -Ins").strip()
    assert application.client.delete(*KEYS) == len(KEYS)
    admin.run(f"{tercet} restore s3://bucket/tercet --at {moment} --merge")
    assert {key: int(application.client.get(key)) for key in KEYS} == application.counts
    print("== the restore brought every counter back")
