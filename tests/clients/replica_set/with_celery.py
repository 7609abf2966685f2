"""Celery on a replica set. As a program it sends tasks; the worker imports it."""
import time

from celery import Celery
from celery.signals import task_received

from steady import BACKLOG, DATABASE, SENTINEL_TIMEOUTS, SENTINELS, TIMEOUTS, URL, connect, note, send_steadily

app = Celery("with_celery", broker=";".join(f"sentinel://{host}:{port}/{DATABASE}" for host, port in SENTINELS) or URL)
by_sentinel = {"master_name": "main", "sentinel_kwargs": SENTINEL_TIMEOUTS} if SENTINELS else {}
app.conf.broker_transport_options = {**by_sentinel, **TIMEOUTS}


@task_received.connect
def note_delivery(request, **_):
    # Celery marks the copies that it puts back. The server returns an element unchanged.
    if not request.delivery_info["redelivered"]:
        note("fetched", request.args[0])


@app.task(name="numbered")
def numbered(number):
    note("began", number)
    time.sleep(0.2 if BACKLOG else 0)


if __name__ == "__main__":
    # The worker needs three round trips for a task, and the sender one. The queue must not grow without end.
    server = connect()
    # Celery has a list for each of four ranges of priorities.
    lists = ["celery"] + [f"celery\x06\x16{priority}" for priority in (3, 6, 9)]
    count = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('LLEN', key) end return sum"
    send_steadily(
        # The worker serves low numbers first, so the numbers only rise, and no task starves.
        lambda number: numbered.apply_async((number,), priority=min(number // 3, 9)),
        may_send=lambda: server.eval(count, len(lists), *lists) < (10 if BACKLOG else 2),
    )
