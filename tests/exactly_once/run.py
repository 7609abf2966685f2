#!/usr/bin/env python3
"""Checks that each request runs exactly once while the members of a replica set die.

Unchanged redis-py, ioredis, redis-rb, Sidekiq and BullMQ work through `holdfast proxy`, with a socket timeout of 30 s. The run
fails if a reply is wrong, a connection is closed, a client reports an error, or a job runs twice or never.

Each connection repeats one kind of request on keys of its own, so it knows every reply in advance. A request that is doubled or
missing therefore shows as a wrong reply. The programs in `clients` append lines of the form `EVENT NAME DETAIL` to a ledger:

    progress   the connection NAME has completed DETAIL rounds
    wrong      a reply was not the expected one
    closed     the library has had to connect again
    error      the library has reported an error
    queued     the queue NAME has accepted the job DETAIL
    ran        a worker has run that job
    ended      the connection or sender NAME has stopped, as it was told to

The clients pause between rounds, except while the file `hurry` exists. That file is there just before each fault, so that the fault
finds requests on their way. The clients stop when the file `stop` exists.
"""
import argparse
import os
import random
import subprocess
import sys
import time
import zlib
from collections import Counter, defaultdict
from pathlib import Path

from servers import Failure, Processes, ReplicaSet, wait_until

HERE = Path(__file__).resolve().parent
PYTHON_PACKAGES = ["redis==8.2.1"]
NODE_PACKAGES = ["bullmq@6.9.14", "ioredis@6.2.0"]
LIBRARIES = ["redis-py", "ioredis", "redis-rb"]
KINDS = ["incr", "set-nx", "multi", "evalsha", "brpop", "pipeline"]
CONNECTIONS = [f"{library}/{kind}" for library in LIBRARIES for kind in KINDS]
QUEUES = ["Sidekiq", "BullMQ"]
PROBLEMS = ["wrong", "closed", "error"]
# The share of the faults that are aimed at the master. The others hit any member.
AIMED_AT_MASTER = 0.6
# Longer than the others need to notice a silent member.
SILENCE_S = 6
# Longer than the 10 s after which an unclaimed element in flight returns to its list, and would run again.
LAST_WAIT_S = 15


def install_packages(below):
    """Installs the libraries, once for each list of versions. Returns the Python and the `node_modules` that have them."""
    place = below / f"exactly-once-{zlib.crc32(' '.join(PYTHON_PACKAGES + NODE_PACKAGES).encode()):08x}"
    python = place / "bin/python"
    if not (place / "installed").exists():
        subprocess.run([sys.executable, "-m", "venv", place], check=True)
        subprocess.run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *PYTHON_PACKAGES], check=True)
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund", "--prefix", place, *NODE_PACKAGES], check=True)
        (place / "installed").touch()
    return python, place / "node_modules"


class Clients:
    """The running clients, and what they have written to the ledger."""

    def __init__(self, replica_set, python, node_modules):
        self.folder = replica_set.processes.folder
        (self.folder / "ledger").touch()
        self.ledger, self.unfinished_line = open(self.folder / "ledger"), ""
        self.rounds, self.problems, self.ended = Counter(), Counter(), set()
        self.queued, self.runs = defaultdict(set), defaultdict(Counter)
        variables = {
            "SERVER": f"redis://:{replica_set.password}@127.0.0.1:{replica_set.proxy_port}",
            "FOLDER": str(self.folder),
            "NODE_PATH": str(node_modules),
        }
        commands = {
            "redis-py": [python, "with_redis_py.py"],
            "ioredis": ["node", "with_ioredis.js"],
            "redis-rb": ["ruby", "with_redis_rb.rb"],
            "bullmq": ["node", "bullmq_once.js"],
            "sidekiq-sender": ["ruby", "sidekiq_once.rb"],
            "sidekiq-worker": ["sidekiq", "--concurrency", "3", "--require", "./sidekiq_once.rb"],
        }
        start = replica_set.processes.start
        self.programs = {name: start(name, it, cwd=HERE / "clients", env=os.environ | variables) for name, it in commands.items()}
        self.programs["the proxy"] = replica_set.proxy

    def read(self):
        *lines, self.unfinished_line = (self.unfinished_line + self.ledger.read()).split("\n")
        for line in lines:
            event, name, detail = line.split(" ", 2)
            if event == "progress":
                self.rounds[name] = int(detail)
            elif event == "queued":
                self.queued[name].add(int(detail))
                self.rounds[name] += 1
            elif event == "ran":
                self.runs[name][int(detail)] += 1
            elif event == "ended":
                self.ended.add(name)
            else:
                self.problems[event] += 1
                print(line[:300])
        for name, program in self.programs.items():
            # Status 0 means that the program was told to stop.
            if program.poll():
                raise Failure(f"{name} has ended with status {program.returncode}")

    def wait_for(self, what, remaining):
        """Reads the ledger until `remaining` returns nothing."""
        try:
            wait_until(what, lambda: self.read() or not remaining())
        except Failure as failure:
            raise Failure(f"{failure}; remaining: {remaining()}") from None

    def wait_for_progress(self):
        """Waits until each client has completed a round that began after this call."""
        self.read()
        before = self.rounds.copy()
        self.wait_for("the clients to continue", lambda: [it for it in CONNECTIONS + QUEUES if self.rounds[it] < before[it] + 2])

    def missing_jobs(self, queue):
        return sorted(self.queued[queue] - self.runs[queue].keys())

    def stop(self):
        (self.folder / "stop").touch()
        self.wait_for("the clients to stop", lambda: set(CONNECTIONS + QUEUES) - self.ended)
        time.sleep(LAST_WAIT_S)
        self.wait_for("all jobs to run", lambda: [(queue, job) for queue in QUEUES for job in self.missing_jobs(queue)][:20])

    def report(self):
        """Prints the counts, and returns whether all is well."""
        for library in LIBRARIES:
            print(f"{library}, rounds:", ", ".join(f"{self.rounds[f'{library}/{kind}']} {kind}" for kind in KINDS))
        print("problems:", ", ".join(f"{self.problems[event]} {event}" for event in PROBLEMS))
        is_well = not self.problems
        for queue in QUEUES:
            missing, repeated = self.missing_jobs(queue), [job for job, runs in self.runs[queue].items() if runs > 1]
            print(f"{queue}: {len(self.queued[queue])} jobs, {len(missing)} never ran, {len(repeated)} ran more than once", *repeated[:20])
            is_well &= not missing and not repeated
        return is_well


def run_faults(replica_set, clients, faults, chance):
    counts, hurry = Counter(), clients.folder / "hurry"
    for number, fault in enumerate(faults, 1):
        master = replica_set.wait_until_whole()
        victim = master if chance.random() < AIMED_AT_MASTER else chance.choice(replica_set.members)
        hurry.touch()
        time.sleep(chance.uniform(0.25, 0.4))
        began = time.monotonic()
        victim.kill() if fault == "kill" else victim.fall_silent()
        hurry.unlink()
        # A silent member is killed only after the clients have continued, so the proxy must notice the silence itself.
        clients.wait_for_progress()
        pause_s = time.monotonic() - began
        if fault != "kill":
            time.sleep(max(0, SILENCE_S - pause_s))
            victim.kill()
        victim.start()
        what = f"{fault} of {'the master' if victim is master else 'a replica'}"
        counts[what] += 1
        print(f"{time.strftime('%T')} {number}/{len(faults)}: {what} ({victim.name}); all clients continued after {pause_s:.1f} s")
    replica_set.wait_until_whole()
    print("faults:", ", ".join(f"{count} x {what}" for what, count in sorted(counts.items())))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True, help="the program holdfast")
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--silent-deaths", type=int, default=20)
    parser.add_argument("--at-least-once", action="store_true", help="let at-least-once-keys match the lists of BRPOP and Sidekiq")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the order of the faults")
    parser.add_argument("--packages", type=Path, default=HERE.parents[1] / "target/clients", help="where libraries are installed")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    print(f"seed {options.seed}")
    chance, faults = random.Random(options.seed), ["kill"] * options.kills + ["silent death"] * options.silent_deaths
    chance.shuffle(faults)
    packages = install_packages(options.packages.resolve())
    # With rare checkpoints, each restart would replay the log of all earlier rounds.
    settings = ["checkpoint-log-size 16mb", *["at-least-once-keys queue:*"] * options.at_least_once]
    with Processes() as processes:
        replica_set = ReplicaSet(processes, options.binary, settings)
        clients = Clients(replica_set, *packages)
        try:
            clients.wait_for_progress()
            run_faults(replica_set, clients, faults, chance)
            clients.stop()
        finally:
            is_well = clients.report()
        if not is_well:
            raise Failure("the clients have noticed a fault")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
