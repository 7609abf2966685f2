"""A replica set of three members and a proxy, as processes on free ports of this machine."""
import contextlib
import random
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

HOST = "127.0.0.1"
BUS_PORT_OFFSET = 10_000
TIMEOUT_S = 60


class Failure(Exception):
    """The run cannot continue."""


def wait_until(what, condition, timeout_s=TIMEOUT_S, pause_s=0.05):
    """Returns the first true result of `condition`. A network error counts as false."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(pause_s)
    raise Failure(f"timed out after {timeout_s} s while waiting for {what}")


def free_port(given=set()):
    """A port that is free, and whose bus port is free. Both lie below the ports of outgoing connections."""
    for port in random.sample(range(20_000, 22_000), 200):
        with contextlib.suppress(OSError):
            for tried in port, port + BUS_PORT_OFFSET:
                socket.create_server((HOST, tried)).close()
            if port not in given:
                given.add(port)
                return port
    raise Failure("no port is free")


class Processes:
    """Processes that log into one folder, and are killed at the end. The folder is kept after a failure."""

    def __enter__(self):
        self.folder, self.started = Path(tempfile.mkdtemp(prefix="holdfast-once-")), []
        return self

    def start(self, name, command, **options):
        # The kernel ends the process even if this script is killed.
        command = ["setpriv", "--pdeathsig", "KILL", *map(str, command)]
        with open(self.folder / f"{name}.log", "ab") as log:
            self.started.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options))
        return self.started[-1]

    def __exit__(self, error, *_):
        for process in reversed(self.started):
            process.kill()
            process.wait()
        if error:
            print(f"The logs are in {self.folder}")
        else:
            shutil.rmtree(self.folder)


class Member:
    def __init__(self, replica_set, name):
        self.replica_set, self.name = replica_set, name
        self.port, self.service_port = free_port(), free_port()
        self.directory = replica_set.processes.folder / name
        self.directory.mkdir()
        self.start()

    def start(self):
        command = [self.replica_set.binary, "server", self.replica_set.configuration, "--dir", self.directory]
        self.process = self.replica_set.processes.start(self.name, [*command, "--port", self.port, "--service-port", self.service_port])

    def fall_silent(self):
        """Stops the process. Its connections stay open, as they do when a machine loses power."""
        self.process.send_signal(signal.SIGSTOP)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def info(self):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} has ended with status {self.process.returncode}")
        return self.replica_set.info(self.port)


class ReplicaSet:
    """A formed replica set with the default timers. `settings` are further lines of the configuration."""

    def __init__(self, processes, binary, settings=()):
        self.processes, self.binary = processes, Path(binary).resolve()
        self.password, proxy_secret = secrets.token_hex(16), secrets.token_hex(32)
        self.configuration, secret_file = processes.folder / "holdfast.conf", processes.folder / "proxy-secret"
        secret_file.write_text(proxy_secret)
        self.configuration.write_text("\n".join([
            "replica-set main",
            f"bind {HOST}",
            f"requirepass {self.password}",
            f"cluster-secret {secrets.token_hex(32)}",
            f"proxy-secret {proxy_secret}",
            *settings,
        ]))
        self.members = [Member(self, f"member-{name}") for name in "abc"]
        create = [self.binary, "cluster", "create", "--wait", str(TIMEOUT_S), "--password", self.password]
        subprocess.run(create + [f"{HOST}:{it.port}" for it in self.members], check=True, stdout=subprocess.DEVNULL)
        self.wait_until_whole()
        self.proxy_port = free_port()
        members = [f"--member={HOST}:{it.port + BUS_PORT_OFFSET}" for it in self.members]
        options = ["--secret-file", secret_file, "--listen", f"{HOST}:{self.proxy_port}"]
        self.proxy = processes.start("proxy", [self.binary, "proxy", *members, *options])
        wait_until("the proxy to forward", lambda: self.info(self.proxy_port))

    def info(self, port):
        """The fields of INFO, or none if the node refuses the command."""
        with socket.create_connection((HOST, port), timeout=10) as connection, connection.makefile("rb") as replies:
            connection.sendall(f"AUTH {self.password}\r\nINFO server replication stats cluster clients\r\n".encode())
            _, header = replies.readline(), replies.readline()
            text = replies.read(int(header[1:])).decode() if header.startswith(b"$") else ""
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)

    def wait_until_whole(self):
        """Waits until both replicas are in sync, so that any member may fail. Returns the master."""

        def master_of_two():
            for member in self.members:
                info = member.info()
                if info.get("role") == "master" and all("in_sync=1" in info.get(f"slave{n}", "") for n in (0, 1)):
                    return member

        return wait_until("a master with two replicas in sync", master_of_two, pause_s=0.1)
