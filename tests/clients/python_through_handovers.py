"""Writes and reads through redis-py's cluster client until its input ends: python_through_handovers.py PORT.
In the meantime masters hand over to their replicas. Exit status 0: no call failed, and every value read was
the one written."""

import select
import sys
import time

from redis.cluster import ClusterNode, RedisCluster


def main():
    port = int(sys.argv[1])
    client = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", port)], decode_responses=True)
    number, longest = 0, 0.0
    while not select.select([sys.stdin], [], [], 0)[0]:
        key = f"handover:{number % 500}"
        started = time.monotonic()
        assert client.set(key, number)
        assert client.get(key) == str(number), key
        longest = max(longest, time.monotonic() - started)
        number += 1
    print(f"python: {number} writes and reads, the slowest pair took {longest * 1000:.0f} ms")


main()
