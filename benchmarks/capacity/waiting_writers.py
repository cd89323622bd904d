"""Writers that wait for the response to each record, and whose rate therefore follows the server's latency."""

import http.client
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.mix.trial import Server
from benchmarks.mix.workload import make_settings

TOPIC = "waiting"
DEADLINE_S = 60
BODY = b'{"records":[{"value":{"reading":1}}]}'

Write = Callable[[], None]


def create_topic(server: Server) -> None:
    admin = AdminClient(make_settings(server.address))
    if TOPIC not in admin.list_topics(timeout=DEADLINE_S).topics:
        admin.create_topics([NewTopic(TOPIC, 1, len(server.pids))])[TOPIC].result(DEADLINE_S)


@contextmanager
def open_producer(server: Server) -> Iterator[Write]:
    producer = Producer(make_settings(server.address) | {"linger.ms": 0})

    def write() -> None:
        producer.produce(TOPIC, BODY)
        assert not producer.flush(DEADLINE_S), "A record was not acknowledged."

    write()
    yield write


@contextmanager
def open_inserter(server: Server) -> Iterator[Write]:
    with closing(http.client.HTTPConnection(server.nodes[0].http, timeout=DEADLINE_S)) as connection:

        def write() -> None:
            connection.request("POST", f"/api/v1/topics/{TOPIC}/records", BODY, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
            assert response.status == HTTPStatus.OK, text

        write()
        yield write


@contextmanager
def keep_writing(write: Write) -> Iterator[list[float]]:
    """Write in a thread, and yield the growing list of the times at which the responses have arrived."""
    responses_s: list[float] = []
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            write()
            responses_s.append(time.monotonic())

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield responses_s
        assert thread.is_alive(), "The waiting writer has failed."
    finally:
        is_over.set()
        thread.join()
