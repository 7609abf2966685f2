"""What applications in Python share with the test that runs them (suites/applications)."""
import os
import sys
import time

from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import ClusterDownError, ConnectionError, RedisClusterException, TimeoutError

# The ports of the servers. The first one is a node of the cluster, if there is one.
PORTS = [int(port) for port in os.environ["PORTS"].split()]
URL = f"redis://127.0.0.1:{PORTS[0]}/0"
LEDGER = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(event, number):
    """Notes an event of a numbered job. The test judges them: see system/applications/ledger.rs."""
    os.write(LEDGER, f"{event} {number}\n".encode())


def kill_server_of(key):
    """Asks the test to kill the server that has this key. Returns when that has happened."""
    print("kill", key, flush=True)
    assert sys.stdin.readline() == "killed\n"


class PatientCluster(RedisCluster):
    """redis-py tries a command four times without a pause, but a replica takes over after about a second.

    Commands for several keys (`exists`, `delete`) go another way, and still fail.
    """

    def __init__(self):
        super().__init__(startup_nodes=[ClusterNode("127.0.0.1", PORTS[0])], decode_responses=True)

    def execute_command(self, *words, **options):
        while True:
            try:
                return super().execute_command(*words, **options)
            except (ClusterDownError, ConnectionError, RedisClusterException, TimeoutError):
                time.sleep(0.1)


def wait_until(is_done, timeout_s=60):
    """Waits, but not for ever. The test finds what is missing then."""
    end = time.monotonic() + timeout_s
    while not is_done() and time.monotonic() < end:
        time.sleep(0.02)
