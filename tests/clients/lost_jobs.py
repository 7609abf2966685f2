#!/usr/bin/env python3
"""The README's row on lost jobs: lost_jobs.py holdfast|valkey PROGRAM [KILLS]

Three servers with Sentinels. 30 consumers take 1,000 jobs a second with BRPOP, while the master is killed again and again.
A job is lost if its LPUSH was acknowledged and no consumer has got it. Needs redis-py, and ports 23000 to 23008.
"""
import itertools, os, subprocess, sys, tempfile, threading, time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

KIND, PROGRAM, KILLS = sys.argv[1], sys.argv[2], int(sys.argv[3]) if len(sys.argv) > 3 else 20
PORTS, SENTINELS = [23000, 23001, 23002], [23006, 23007, 23008]
FOLDER, ONCE = tempfile.TemporaryDirectory(), {"retry": Retry(NoBackoff(), 0), "socket_timeout": 5}
acknowledged, received, numbers = set(), [], itertools.count()


def run(*args):
    return subprocess.Popen([PROGRAM, *map(str, args)], stdout=subprocess.DEVNULL)


def start(port, master):
    os.makedirs(folder := f"{FOLDER.name}/{port}", exist_ok=True)
    if KIND == "valkey":
        follow = [] if port == master else ["--replicaof", "127.0.0.1", master]
        return run("--port", port, "--dir", folder, "--appendonly", "yes", "--repl-diskless-sync-delay", 0, *follow)
    return run("server", "--port", port, "--dir", folder, "--replica-set", "main", "--service-port", "+3", "--sentinel-port", "+6",
               "--at-least-once-keys", "jobs")


def start_sentinel(port):
    with open(path := f"{FOLDER.name}/{port}.conf", "w") as file:
        file.write(f"port {port}\nsentinel monitor main 127.0.0.1 {PORTS[0]} 2\n"
                   "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 2000\n")
    return run(path, "--sentinel")


def settled_master():
    while True:
        time.sleep(0.3)
        for port in PORTS:
            try:
                if redis.Redis(port=port, **ONCE).wait(2, 300) == 2:
                    return port
            except redis.RedisError:
                pass


def repeat(step):
    sentinels = redis.Sentinel([("127.0.0.1", port) for port in SENTINELS], sentinel_kwargs=ONCE)
    client = sentinels.master_for("main", **ONCE)
    while True:
        try:
            step(client)
        except redis.RedisError:
            time.sleep(0.1)


def produce(client):
    began = time.monotonic()
    client.lpush("jobs", job := next(numbers))
    acknowledged.add(job)
    time.sleep(max(0, began + 0.005 - time.monotonic()))


def consume(client):
    if reply := client.brpop("jobs", 1):
        received.append(int(reply[1]))


processes = {port: start(port, PORTS[0]) for port in PORTS}
try:
    time.sleep(2)
    if KIND == "valkey":
        processes |= {port: start_sentinel(port) for port in SENTINELS}
        time.sleep(5)
    else:
        run("cluster", "create", *(f"127.0.0.1:{port}" for port in PORTS)).wait()
    for step in [produce] * 5 + [consume] * 30:
        threading.Thread(target=repeat, args=(step,), daemon=True).start()
    for _ in range(KILLS):
        master = settled_master()
        time.sleep(2)
        processes[master].kill(), processes[master].wait()
        before = len(received) + 200
        while len(received) < before:
            time.sleep(0.1)
        successor = next(port for port in PORTS if port != master and redis.Redis(port=port).role()[0] == b"master")
        processes[master] = start(master, successor)
    owed = set(acknowledged)
    time.sleep(10)
    print(f"{KIND}: {len(owed - set(received))} of {len(owed)} jobs lost in {KILLS} kills, {len(received) - len(set(received))} repeats")
finally:
    for process in processes.values():
        process.kill()
