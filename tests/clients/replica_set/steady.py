"""What the applications in Python share with their test (system/applications/replica_set.rs)."""
import itertools
import os
import socket
import time
import traceback

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

DATABASE = int(os.environ["DATABASE"])
URL = f"redis://127.0.0.1:{os.environ['PORTS']}/{DATABASE}"
# Empty if the application is to use the one address.
SENTINELS = [(host, int(port)) for host, port in (one.split(":") for one in os.environ["SENTINELS"].split())]
# What docs/reference/replica-set.md advises against a silent member. Without it, all settings are the defaults.
HAS_TIMEOUTS = "TIMEOUTS" in os.environ
KEEPALIVE = {socket.TCP_KEEPIDLE: 2, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 5000}
TIMEOUTS = {"socket_connect_timeout": 1, "socket_keepalive": True, "socket_keepalive_options": KEEPALIVE} if HAS_TIMEOUTS else {}
SENTINEL_TIMEOUTS = {**TIMEOUTS, "retry": Retry(NoBackoff(), 0)} if HAS_TIMEOUTS else {}
# With this the workers are slower than the senders.
BACKLOG = "BACKLOG" in os.environ
LEDGER = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(event, number):
    os.write(LEDGER, f"{event} {number}\n".encode())


def connect():
    if SENTINELS:
        return redis.Sentinel(SENTINELS, sentinel_kwargs=SENTINEL_TIMEOUTS).master_for("main", db=DATABASE, **TIMEOUTS)
    return redis.Redis.from_url(URL, **TIMEOUTS)


def send_steadily(enqueue, may_send=lambda: True):
    """Sends numbered jobs, each once."""
    for number in itertools.count():
        try:
            if may_send():
                enqueue(number)
                note("queued", number)
        except Exception:
            traceback.print_exc()
            note("failed", number)
        time.sleep(0.05 if BACKLOG else 0.2)
