"""redis-py repeats each kind of request on its own connection. tests/exactly_once/run.py describes the ledger."""
import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis

FOLDER = Path(os.environ["FOLDER"])
LEDGER = os.open(FOLDER / "ledger", os.O_WRONLY | os.O_APPEND)


def connect():
    return redis.Redis(**redis.connection.parse_url(os.environ["SERVER"]), db=1, socket_timeout=30, decode_responses=True)


def pause():
    if not (FOLDER / "hurry").exists():
        time.sleep(0.1)


# Each of these functions runs the round number `n` on a key, and returns the replies and the expected replies.
def incr(client, key, n):
    return client.incr(key), n


def set_nx(client, key, n):
    return [client.set(key, n, nx=True), client.set(key, 0, nx=True), client.getdel(key)], [True, None, str(n)]


def multi(client, key, n):
    return client.pipeline().incrby(key, 2).decr(key).execute(), [n + 1, n]


def evalsha(client, key, n):
    # Only this connection sends this script, and only once.
    if n == 1:
        client.sha = client.script_load(f"return redis.call('INCR', KEYS[1]) -- {key}")
    return client.evalsha(client.sha, 1, key), n


def brpop(client, key, n, pusher=connect(), background=ThreadPoolExecutor(1)):
    popped = background.submit(client.brpop, key, 0)
    pause()
    return [pusher.lpush(key, n), *popped.result()], [1, key, str(n)]


def pipeline(client, key, n):
    # A read that ran again would see a later write.
    batch, counts = client.pipeline(transaction=False), range(50 * n - 49, 50 * n + 1)
    for _ in counts:
        batch.incr(key).get(key)
    return batch.execute(), [reply for count in counts for reply in (count, str(count))]


def repeat(run_round):
    name = "redis-py/" + run_round.__name__.replace("_", "-")

    def note(event, detail):
        os.write(LEDGER, f"{event} {name} {detail!r}\n".encode())

    client, rounds, n = connect(), 0, 0
    known_id = client.client_id()
    while not (FOLDER / "stop").exists():
        # After a problem, the rounds start again with a new key.
        if n == 0:
            key = f"queue:{uuid.uuid4()}"
        n += 1
        try:
            replies, expected = run_round(client, key, n)
            if replies != expected:
                note("wrong", {"replies": replies, "expected": expected})
                n = 0
            if rounds % 10 == 0 and (current_id := client.client_id()) != known_id:
                note("closed", [known_id, current_id])
                known_id = current_id
        except redis.RedisError as error:
            note("error", error)
            n = 0
        rounds += 1
        note("progress", rounds)
        pause()
    if (current_id := client.client_id()) != known_id:
        note("closed", [known_id, current_id])
    note("ended", rounds)


with ThreadPoolExecutor(6) as threads:
    list(threads.map(repeat, [incr, set_nx, multi, evalsha, brpop, pipeline]))
