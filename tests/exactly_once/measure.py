#!/usr/bin/env python3
"""Measures `holdfast proxy`. Use an optimised build, on a machine that is otherwise idle.

    cpu        the processor time per request of the proxy, and of HAProxy in front of the same master; needs redis-benchmark
    sessions   how long many sessions need to be back after a new master has been promoted
"""
import argparse
import os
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
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def start_haproxy(replica_set, master):
    port, configuration = free_port(), replica_set.processes.folder / "haproxy.cfg"
    configuration.write_text(
        "global\n nbthread 1\n maxconn 200\nlisten all\n mode tcp\n timeout connect 10s\n timeout client 1h\n"
        f" timeout server 1h\n bind {HOST}:{port}\n server master {HOST}:{master.service_port}\n"
    )
    haproxy = replica_set.processes.start("haproxy", ["haproxy", "-db", "-f", configuration])
    wait_until("HAProxy to forward", lambda: replica_set.info(port))
    return haproxy, port


def measure_cpu(replica_set, options):
    master = replica_set.wait_until_whole()
    ways = [(replica_set.proxy, replica_set.proxy_port), start_haproxy(replica_set, master)]
    members = [member.process for member in replica_set.members]

    def sample(forwarder, port, command, clients, pipeline):
        """The microseconds per request of the forwarder alone, and of the forwarder and all members."""
        requests = options.requests * min(pipeline, 4) // (4 if clients == 1 else 1)
        before = [cpu_seconds(process) for process in (forwarder, *members)]
        load = f"-p {port} -a {replica_set.password} -t {command} -c {clients} -P {pipeline} -n {requests} -r 20000 -d 100"
        subprocess.run(["redis-benchmark", "-q", *load.split()], check=True, stdout=subprocess.DEVNULL)
        used = [(cpu_seconds(process) - old) * 1e6 / requests for process, old in zip((forwarder, *members), before)]
        return used[0], sum(used)

    print(f"Processor time per request in µs, the median of {options.rounds} rounds.\n")
    print("| load | proxy | HAProxy | ratio | proxy and members | HAProxy and members | ratio |\n" + "|---" * 7 + "|")
    for load in LOADS:
        # The two take turns, so that a change of the machine's speed affects both.
        ours, theirs = zip(*([sample(*way, *load) for way in ways] for _ in range(options.rounds)))
        cells = []
        for column in 0, 1:
            proxy, haproxy = (statistics.median(it[column] for it in samples) for samples in (ours, theirs))
            cells += [f"{proxy:.2f}", f"{haproxy:.2f}", f"{proxy / haproxy:.2f}" if haproxy else "too few requests"]
        print(f"| {load[0].upper()}, {load[1]} at a time, pipelines of {load[2]} | {' | '.join(cells)} |")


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
    parser.add_argument("--requests", type=int, default=200_000, help="in one round of 50 clients without pipelines")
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
