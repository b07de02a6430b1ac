"""Tests of a small application that keeps its state in ZooKeeper, as an example of what `zklab test` is for:

    pip install kazoo pytest
    zklab test -- python3 -m pytest -q examples/kazoo

They look for the ensemble in ZK_HOSTS, and go on until LEADERS leaders have died (default: 3).
"""

import os
import threading

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError

LEADERS = int(os.environ.get("LEADERS", "3"))


def connect():
    # The application's way through a failover: ask again until somebody answers.
    retry = {"max_tries": -1, "delay": 0.02, "backoff": 1.5, "max_delay": 0.5}
    client = KazooClient(os.environ["ZK_HOSTS"], timeout=10, connection_retry=retry, command_retry=retry)
    # An outage and a loss of quorum can follow each other, and last 30 s together.
    client.start(timeout=90)
    return client


def close(client):
    client.stop()
    client.close()


@pytest.fixture
def zk():
    client = connect()
    yield client
    close(client)


def epoch(stat):
    """The reign of the leader that ordered this write: the upper half of its zxid."""
    return stat.mzxid >> 32


def test_no_registration_is_lost_while_leaders_die(zk):
    zk.retry(zk.ensure_path, "/registry")
    registered, first, now = [], None, None
    while first is None or now - first < LEADERS:
        name = f"/registry/{len(registered):06}"
        try:
            zk.retry(zk.create, name, b"here")
        except NodeExistsError:
            pass  # The answer to the first try was lost with its leader.
        registered.append(name.rsplit("/", 1)[1])
        now = epoch(zk.retry(zk.get, name)[1])
        first = first or now
    zk.retry(zk.sync, "/registry")
    assert sorted(zk.retry(zk.get_children, "/registry")) == registered
    zk.retry(zk.delete, "/registry", recursive=True)


def test_one_worker_at_a_time(zk):
    inside, most, turns = [0], [0], []

    def work(name):
        client = connect()
        for _ in range(5):
            with client.Lock("/work/lock", name):
                inside[0] += 1
                most[0] = max(most[0], inside[0])
                turns.append(name)
                inside[0] -= 1
        close(client)

    workers = [threading.Thread(target=work, args=(f"worker {n}",)) for n in range(3)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert (len(turns), most[0]) == (15, 1)
    zk.retry(zk.delete, "/work", recursive=True)


def test_everybody_hears_of_a_change(zk):
    zk.retry(zk.ensure_path, "/setting")
    heard = threading.Event()
    other = connect()
    other.DataWatch("/setting", lambda data, stat: heard.set() if data == b"9" else None)
    for number in range(10):
        zk.retry(zk.set, "/setting", b"%d" % number)
    assert heard.wait(30)
    close(other)
    zk.retry(zk.delete, "/setting", recursive=True)  # Unlike a plain delete, this can be repeated.
