"""Example of the `zklab` fixture.

    pip install kazoo ./zklab/python
    pytest examples/pytest
"""

import contextlib
import threading

import pytest
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import NodeExistsError


@pytest.fixture
def connect(zklab):
    clients = []

    def connect():
        retry = {"max_tries": 50, "delay": 0.02, "max_delay": 0.5}
        clients.append(KazooClient(zklab.hosts, connection_retry=retry, command_retry=retry))
        clients[-1].start()
        return clients[-1]

    yield connect
    for client in clients:
        client.stop()
        client.close()


def place_order(zk, order_id):
    """The code under test. The order's id makes the request safe to retry."""
    with contextlib.suppress(NodeExistsError):
        zk.retry(zk.create, f"/orders/{order_id}")


def test_order_is_placed_once_when_the_response_is_lost(zklab, connect):
    zk = connect()
    zk.create("/orders")
    zklab.drop_response("create", "/orders/*")
    place_order(zk, 17)
    assert zk.get_children("/orders") == ["17"]


def test_lock_passes_on_when_its_holder_expires(zklab, connect):
    holder, waiter = connect(), connect()
    lost = threading.Event()
    holder.add_listener(lambda state: lost.set() if state == KazooState.LOST else None)
    holder.Lock("/lock").acquire()
    zklab.expire(owner="/lock")
    assert waiter.Lock("/lock").acquire(timeout=30)
    assert lost.wait(30)


@pytest.mark.zklab(nodes=5)
def test_orders_survive_a_failover(zklab, connect):
    zk = connect()
    zk.create("/orders")
    place_order(zk, 1)
    zklab.kill_leader()
    place_order(zk, 2)
    assert sorted(zk.retry(zk.get_children, "/orders")) == ["1", "2"]
