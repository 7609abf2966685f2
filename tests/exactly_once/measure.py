#!/usr/bin/env python3
"""Measures `holdfast proxy`. Use an optimised build, on a machine that is otherwise idle.

    cpu        the processor time per request of the proxy, and of HAProxy in front of the same master; needs redis-benchmark
    sessions   how long many sessions need to be back after a new master has been promoted
"""
import argparse
import resource
import selectors
import socket
import statistics
import subprocess
import sys
import time
from pathlib import Path

from servers import HOST, TIMEOUT_S, Failure, Processes, ReplicaSet, free_port, wait_until

# The command, the number of clients, and the length of their pipelines.
LOADS = [("set", 50, 1), ("get", 50, 1), ("set", 1, 1), ("get", 1, 1), ("set", 50, 16), ("get", 50, 16)]
# Connections that are opened at a time. More could overflow the queue of the listening socket.
CONNECTING_MAX = 100


def cpu_seconds(process):
    """The scheduler counts nanoseconds, whereas /proc/PID/stat counts only hundredths of a second."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{process.pid}/task").glob("*/schedstat")) / 1e9


def start_haproxy(replica_set, name, port_behind, bind_options="", server_options=""):
    port, configuration = free_port(), replica_set.processes.folder / f"{name}.cfg"
    configuration.write_text(
        "global\n nbthread 1\n maxconn 200\nlisten all\n mode tcp\n timeout connect 10s\n timeout client 1h\n timeout server 1h\n"
        f" bind {HOST}:{port} {bind_options}\n server master {HOST}:{port_behind} {server_options}\n"
    )
    return replica_set.processes.start(name, ["haproxy", "-db", "-f", configuration]), port


def start_haproxy_with_tls(replica_set, master):
    """HAProxy with encrypted connections to the master's machine, like the proxy's. A second HAProxy decrypts, and is not counted."""
    pem = replica_set.processes.folder / "haproxy.pem"
    command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN=master -keyout {pem}.key -out {pem}"
    subprocess.run(command.split(), check=True, capture_output=True)
    _, port = start_haproxy(replica_set, "haproxy-decrypting", master.service_port, bind_options=f"ssl crt {pem}")
    return start_haproxy(replica_set, "haproxy-encrypting", port, server_options="ssl verify none")


def measure_cpu(replica_set, options):
    master = replica_set.wait_until_whole()
    plain, encrypted = start_haproxy(replica_set, "haproxy", master.service_port), start_haproxy_with_tls(replica_set, master)
    ways = [(replica_set.proxy, replica_set.proxy_port), plain, encrypted]
    for _, port in ways:
        wait_until("HAProxy to forward", lambda: replica_set.info(port))

    def sample(forwarder, port, command, clients, pipeline):
        """The forwarder's microseconds per request."""
        requests = options.requests * min(pipeline, 4) // (10 if clients == 1 else 1)
        before = cpu_seconds(forwarder)
        load = f"-p {port} -a {replica_set.password} -t {command} -c {clients} -P {pipeline} -n {requests} -r 20000 -d 100"
        subprocess.run(["redis-benchmark", "-q", *load.split()], check=True, stdout=subprocess.DEVNULL)
        return (cpu_seconds(forwarder) - before) * 1e6 / requests

    print(f"Processor time per request in µs, the median of {options.rounds} rounds.\n")
    print("| load | proxy | HAProxy | ratio | HAProxy with TLS | ratio |\n" + "|---" * 6 + "|")
    for load in LOADS:
        # The three take turns, so that a change of the machine's speed affects all of them.
        proxy, *others = map(statistics.median, zip(*([sample(*way, *load) for way in ways] for _ in range(options.rounds))))
        cells = "".join(f" {other:.2f} | {proxy / other:.2f} |" for other in others)
        print(f"| {load[0].upper()}, {load[1]} at a time, pipelines of {load[2]} | {proxy:.2f} |{cells}")


def expect(connection, wanted):
    received = b""
    while len(received) < len(wanted) and (more := connection.recv(100)):
        received += more
    if received != wanted:
        raise Failure(f"a session got {received} instead of {wanted}" if received else "a session was closed")


def open_sessions(replica_set, count):
    sessions = []
    while len(sessions) < count:
        address = HOST, replica_set.proxy_port
        new = [socket.create_connection(address, TIMEOUT_S) for _ in range(min(CONNECTING_MAX, count - len(sessions)))]
        for connection in new:
            connection.sendall(f"AUTH {replica_set.password}\r\n".encode())
        for connection in new:
            expect(connection, b"+OK\r\n")
        sessions += new
    return sessions


def send_increments(sessions):
    for number, connection in enumerate(sessions):
        connection.sendall(b"INCR counter:%d\r\n" % number)


def time_of_last_reply(sessions, count):
    with selectors.DefaultSelector() as waiting:
        for connection in sessions:
            waiting.register(connection, selectors.EVENT_READ)
        while waiting.get_map():
            if not (ready := waiting.select(TIMEOUT_S)):
                raise Failure(f"{len(waiting.get_map())} sessions got no reply")
            for key, _ in ready:
                expect(key.fileobj, b":%d\r\n" % count)
                waiting.unregister(key.fileobj)
    return time.monotonic()


def measure_sessions(replica_set, options):
    sessions = open_sessions(replica_set, options.sessions)
    for done in range(options.rounds):
        master, began = replica_set.wait_until_whole(), time.monotonic()
        send_increments(sessions)
        floor_s = time_of_last_reply(sessions, 2 * done + 1) - began
        master.kill()
        killed = time.monotonic()
        # These requests are sent during the election, so each session has one waiting at the promotion.
        send_increments(sessions)
        others = [member for member in replica_set.members if member is not master]
        # The promotion lies after the last question that found no master. Counting from there never understates the time.
        asked = [killed]

        def has_master():
            asked.append(time.monotonic())
            return any(member.info().get("role") == "master" for member in others)

        wait_until("a new master", has_master, pause_s=0.01)
        back = time_of_last_reply(sessions, 2 * done + 2)
        print(
            f"{len(sessions)} sessions had their replies at most {back - asked[-2]:.2f} s after the promotion, and "
            f"{back - killed:.2f} s after the kill. Without an election, one request of each takes {floor_s:.2f} s."
        )
        master.start()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["cpu", "sessions"])
    parser.add_argument("--binary", required=True, help="the program holdfast")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=100_000, help="in one round of 50 clients without pipelines")
    parser.add_argument("--sessions", type=int, default=10_000)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # A checkpoint would be counted as the cost of whichever requests it happened to meet.
    settings = [f"maxclients {options.sessions + 100}", "checkpoint-log-size 64gb"]
    with Processes() as processes:
        measure = measure_cpu if options.what == "cpu" else measure_sessions
        measure(ReplicaSet(processes, options.binary, settings), options)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
