"""redis-py counts on the master that the Sentinels name."""
import time

import redis

from steady import connect, note

master = connect()
while True:
    try:
        note("counted", master.incr("count"))
    except redis.ConnectionError as error:
        print(repr(error), flush=True)
    time.sleep(0.1)
