"""Tests of the plugin. They need zklab and kazoo; scripts/examples runs them."""

import threading

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from pytest_zklab import Lab, LabError

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.zklab(nodes=1)


def test_fault_that_never_fires_fails_the_test(pytester):
    pytester.makepyfile("""
        import pytest
        pytestmark = pytest.mark.zklab(nodes=1)

        def test_unfired(zklab):
            zklab.drop_response("create", "/typo")

        def test_cancelled(zklab):
            zklab.drop_response("create", "/typo").cancel()
    """)
    result = pytester.runpytest()
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*never fired: drop-response create /typo*"])


def test_methods_reach_their_commands(zklab):
    zk = KazooClient(zklab.hosts, connection_retry={"max_tries": -1, "delay": 0.01, "backoff": 1})
    zk.start()
    zk.create("/a", ephemeral=True)
    [session] = zklab.sessions()
    assert (int(session["id"], 16), session["ephemerals"]) == (zk.client_id[0], ["/a"])

    zklab.delay_request("1ms", "getData", "/a")
    zklab.delay_response("1ms", path="/a", nth=2)
    zklab.delay_event("1ms", "/a")
    changed = threading.Event()
    zk.get("/a", watch=lambda _: changed.set())
    zk.set("/a", b"1")
    assert changed.wait(30)

    zklab.route("n1")
    dropped = zklab.drop_request("delete", session=session["id"])
    with pytest.raises(ConnectionLoss):
        zk.delete("/a")
    dropped.wait()
    dropped.cancel()
    assert zk.exists("/a")
    assert zklab.disconnect().fired == 1
    zklab.expire()
    zk.stop()
    zk.close()
    zklab.kill("n1")
    zklab.heal()


def test_errors_name_the_cause(zklab, monkeypatch):
    with pytest.raises(LabError, match="n9") as error:
        zklab.kill("n9")
    assert error.value.status == 2
    with pytest.raises(ValueError, match="session"):
        zklab.expire(session=None)
    monkeypatch.setenv("ZKLAB", "/nonexistent/zklab")
    with pytest.raises(LabError, match="set ZKLAB"):
        Lab()
