"""redis-py counts on the master that the Sentinels name."""
import time

import redis

from steady import SENTINELS, connect, note

for name, role in ("main", b"master"), ("main-replicas", b"slave"):
    assert redis.Sentinel(SENTINELS).slave_for(name).execute_command("ROLE")[0] == role
master = connect()
while True:
    try:
        note("counted", master.incr("count"))
    except redis.ConnectionError as error:
        print(repr(error), flush=True)
    time.sleep(0.1)
