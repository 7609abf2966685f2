"""RQ on a replica set. It sends jobs, or with the argument `work` does them."""
import sys

from rq import Queue, Worker

from steady import connect, note, send_steadily

queue = Queue(connection=connect())
if sys.argv[1:] == ["work"]:
    Worker([queue]).work(logging_level="WARNING")
else:
    # The worker forks for each job, which is slow on a busy machine. The queue must not grow without end.
    send_steadily(lambda number: queue.enqueue(note, "began", number), may_send=lambda: queue.count < 2)
