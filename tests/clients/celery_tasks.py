"""Tasks for Celery whose broker and result backend is a node that is killed; run by suites/applications."""
import time

from celery import Celery, chord, group
from kombu.transport import redis, virtual
from redis import Redis

from harness import URL, kill_server_of, note, wait_until

TASKS = 200
app = Celery("celery_tasks", broker=URL, backend=URL)
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    broker_connection_retry_on_startup=True,
    broker_transport_options={"visibility_timeout": 3, "unacked_restore_interval": 1, "unacked_restore_throttle": 1},
    worker_prefetch_multiplier=1,
    # Otherwise a result is lost that cannot be stored at once.
    result_backend_always_retry=True,
)


class NotingQoS(redis.QoS):
    """Notes which tasks the node has acknowledged as done."""

    def ack(self, delivery_tag):
        message = self._delivered.get(delivery_tag)
        _, removed = self._remove_from_indices(delivery_tag).execute()
        virtual.QoS.ack(self, delivery_tag)
        if message and removed:
            note("finished", message.headers["id"])


class NotingChannel(redis.Channel):
    """Notes which tasks Celery puts back, because they were not acknowledged when a connection was lost, or for some seconds."""

    QoS = NotingQoS

    def _do_restore_message(self, payload, *place):
        note("repeat", payload["headers"]["id"])
        super()._do_restore_message(payload, *place)


redis.Transport.Channel = NotingChannel


@app.task
def add(a, b):
    return a + b


@app.task(bind=True)
def double(self, number):
    note("began", self.request.id)
    time.sleep(0.01)
    return number * 2


def main():
    """Sends tasks, lets the test kill the node while the worker is busy, and waits for all results."""
    results = []

    def send(numbers):
        for number in numbers:
            results.append(double.apply_async((number,), task_id=str(number)))
            note("queued", number)

    send(range(TASKS // 2))
    results[TASKS // 10].get(timeout=100)
    kill_server_of("celery")
    send(range(TASKS // 2, TASKS))
    node = Redis.from_url(URL)
    wait_until(lambda: not node.exists("celery", "unacked"))
    # A task that was on its way to the worker when the node died is lost.
    wait_until(lambda: all(result.successful() for result in results), timeout_s=5)
    for number, result in enumerate(results):
        if result.successful():
            assert result.result == 2 * number
            note("answered", number)
    assert group(add.s(number, 1) for number in range(5))().get(timeout=100) == [1, 2, 3, 4, 5]
    assert chord([add.s(number, 1) for number in range(5)], add.si(2, 3))().get(timeout=100) == 5


if __name__ == "__main__":
    main()
