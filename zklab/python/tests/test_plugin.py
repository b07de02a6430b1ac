"""Tests of the plugin. They need zklab and kazoo; scripts/examples runs them."""

import builtins
import threading
import unittest

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from pytest_zklab import Lab, LabError, errors, time_limit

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


def test_leader_kill_disconnects_every_client():
    with Lab() as lab:
        clients = [KazooClient(host) for host in lab.hosts.split(",")]
        suspended = threading.Semaphore(0)
        for zk in clients:
            zk.start()
            zk.add_listener(lambda state: suspended.release() if state == "SUSPENDED" else None)
        lab.kill_leader()
        assert all(suspended.acquire(timeout=30) for _ in clients)
        for zk in clients:
            zk.stop()
            zk.close()


SWEPT_TESTS = """
    import unittest
    import pytest
    from kazoo.client import KazooClient

    pytestmark = pytest.mark.zklab(nodes=1)

    @pytest.fixture
    def zk(zklab):
        zk = KazooClient(zklab.hosts)
        zk.start()
        zk.create("/queue")
        yield zk
        zk.stop()

    def test_buggy(zk):
        zk.retry(zk.create, "/queue/job-", sequence=True)
        assert len(zk.get_children("/queue")) == 1

    class TestGivesUp(unittest.TestCase):
        @pytest.fixture(autouse=True)
        def connect(self, zk):
            self.zk = zk

        def setUp(self):
            self.zk.create("/a")

        def test_delete(self):
            self.zk.delete("/a")

    def test_wraps_the_error(zk, request):
        request.addfinalizer(lambda: zk.delete("/a" if is_done else "/missing"))
        is_done = False
        try:
            is_done = zk.create("/a")
        except Exception as error:
            raise RuntimeError("assertion violated") from error

    @pytest.mark.zklab_waive("outage", reason="short deadline")
    @pytest.mark.zklab_connection_errors("builtins.LookupError")
    def test_raises_its_own_error(zk):
        try:
            zk.create("/a")
        except Exception:
            raise KeyError("failed to create")

    def test_without_requests(zklab):
        pass

    def test_without_lab():
        pass
"""


def test_sweep_reports_misbehavior_as_a_failure_of_its_test(pytester):
    pytester.makepyfile(test_swept=SWEPT_TESTS)
    sweep = ["--zklab-sweep", "--zklab-faults=drop-response"]
    result = pytester.runpytest_subprocess(*sweep, "--junitxml=out.xml")
    assert result.parseoutcomes() == {"failed": 1, "passed": 4, "incomplete": 1}
    inject = "--zklab-inject=drop-response:create /queue/job-* (sequential)"
    text = result.stdout.str()
    assert f"reproduce: pytest test_swept.py::test_buggy '{inject}'" in text
    assert "assert 2 == 1" in text
    # The writes of the fixture and of setUp are no cases.
    assert "test_buggy: 0 of 1 case passed" in text
    unchecked = "the test's body never ran to its end under a fault"
    assert f"test_delete: 1 of 1 case passed (0 recovered, 1 gave up); {unchecked}; no case of expire, " in text
    result.stdout.fnmatch_lines(["*own_error: *waived: outage*short deadline"])
    assert "test_without_requests: no fault was tried" in text
    assert "fails when the response to" in (pytester.path / "out.xml").read_text()
    pytester.runpytest_subprocess("-k", "buggy", inject).assert_outcomes(failed=1)
    strict = pytester.runpytest_subprocess(*sweep, "--zklab-fail-on-errors", "-k", "delete")
    strict.assert_outcomes(failed=1)
    assert pytester.runpytest_subprocess(*sweep, "-k", "without").ret == pytest.ExitCode.NO_TESTS_COLLECTED


HIDDEN_CHECKS = """
    import threading
    import unittest
    import pytest
    from kazoo.client import KazooClient

    pytestmark = pytest.mark.zklab(nodes=1)

    @pytest.fixture
    def zk(zklab):
        zk = KazooClient(zklab.hosts)
        zk.start()
        zk.create("/queue")
        yield zk
        jobs = zk.retry(zk.get_children, "/queue")
        zk.stop()
        assert len(jobs) <= 1, "duplicate job"

    def test_fixture_checks(zk):
        zk.retry(zk.create, "/queue/job-", sequence=True)

    def test_fails_by_call(zk):
        try:
            zk.create("/a")
            return
        except Exception:
            pass
        pytest.fail("wrong result")

    def test_thread_ends(zk):
        created = []
        thread = threading.Thread(target=lambda: created.append(zk.create("/a")))
        thread.start()
        thread.join()
        assert created, "nothing created"

    def test_teardown_after_giving_up(zk, request):
        created = []
        request.addfinalizer(lambda: created or pytest.fail("data loss"))
        created.append(zk.create("/a"))

    def test_thread_checks(zk):
        def check():
            assert zk.retry(zk.create, "/queue-", sequence=True) == "/" + min(
                name for name in zk.get_children("/") if "-" in name)

        thread = threading.Thread(target=check)
        thread.start()
        thread.join()

    class TestAsync(unittest.IsolatedAsyncioTestCase):
        @pytest.fixture(autouse=True)
        def connect(self, zk):
            self.zk = zk

        async def test_async(self):
            self.fail("body ran")
"""


def test_sweep_hides_no_failed_check(pytester, monkeypatch):
    pytester.makeini("[pytest]")
    pytester.makepyfile(**{"tests/test_hidden": HIDDEN_CHECKS})
    monkeypatch.chdir("tests")
    result = pytester.runpytest_subprocess("--zklab-sweep", "--zklab-faults=drop-response")
    assert result.parseoutcomes() == {"failed": 6}
    for text in ("duplicate job", "wrong result", "body ran", "nothing created", "pytest test_hidden.py::"):
        assert text in result.stdout.str()


SUBTESTS = """
    import unittest
    import pytest
    from kazoo.client import KazooClient

    pytestmark = pytest.mark.zklab(nodes=1)

    @pytest.fixture
    def zk(zklab):
        zk = KazooClient(zklab.hosts)
        zk.start()
        zk.create("/queue")
        yield zk
        zk.stop()

    def test_buggy(zk, subtests):
        with subtests.test():
            zk.retry(zk.create, "/queue/job-", sequence=True)
            assert len(zk.get_children("/queue")) == 1

    def test_gives_up(zk, subtests):
        with subtests.test():
            zk.create("/a")

    class TestUnit(unittest.TestCase):
        @pytest.fixture(autouse=True)
        def connect(self, zk):
            self.zk = zk

        def test_gives_up(self):
            with self.subTest():
                self.zk.create("/a")
"""


def test_sweep_classifies_failed_subtests(pytester):
    pytester.makepyfile(SUBTESTS)
    result = pytester.runpytest_subprocess("--zklab-sweep", "--zklab-faults=drop-response")
    result.assert_outcomes(failed=1, passed=2)
    text = result.stdout.str()
    assert "test_buggy: 0 of 1 case passed" in text
    assert text.count("test_gives_up: 1 of 1 case passed (0 recovered, 1 gave up)") == 2


def test_sweep_reports_a_later_failure_without_faults_as_flaky(pytester):
    pytester.makepyfile("""
        import itertools
        import pytest
        from kazoo.client import KazooClient
        runs = itertools.count()

        @pytest.mark.zklab(nodes=1)
        def test_passes_once(zklab):
            zk = KazooClient(zklab.hosts)
            zk.start()
            zk.create_async("/a").wait()
            zk.stop()
            assert next(runs) == 0
    """)
    result = pytester.runpytest_subprocess("--zklab-sweep", "--zklab-faults=drop-response")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["the test sometimes fails without any fault", "INCOMPLETE *: the test is flaky"])


@pytest.mark.parametrize("target", ["os.getpid()", "-os.getpid()"], ids=["process", "process group"])
def test_interrupted_sweep_is_incomplete(pytester, target):
    pytester.makepyfile(f"""
        import os, signal, threading
        import pytest
        os.setpgid(0, 0)
        signal.signal(signal.SIGINT, signal.default_int_handler)

        @pytest.mark.zklab(nodes=1)
        def test_waits(zklab):
            os.kill({target}, signal.SIGINT)
            threading.Event().wait()
    """)
    result = pytester.runpytest_subprocess("--zklab-sweep")
    assert result.ret == pytest.ExitCode.INTERRUPTED
    result.stdout.fnmatch_lines(["INCOMPLETE *test_waits: the sweep was interrupted"])
    result.stdout.no_fnmatch_line("no test was swept*")


def test_only_explicit_causes_count_but_any_failed_check_does():
    error = RuntimeError("ConnectionLoss")
    error.__context__ = loss = ConnectionLoss()
    assert not errors.is_caused_by(error, errors.CONNECTION_ERRORS)
    error.__cause__ = loss
    assert errors.is_caused_by(error, errors.CONNECTION_ERRORS)
    assert errors.failed_check(error) is None
    loss.__context__ = check = AssertionError()
    assert errors.failed_check(error) is check


EXPECTING_BLOCKS = {
    "raises": lambda: pytest.raises(KeyError),
    "match": lambda: pytest.raises(Exception, match="no such znode"),
    "check": lambda: pytest.raises(Exception, check=lambda _: False),
    "group": lambda: pytest.RaisesGroup(KeyError),
    "warns": lambda: pytest.warns(UserWarning),
    "deprecated": pytest.deprecated_call,
    "unittest": lambda: unittest.TestCase().assertRaisesRegex(Exception, "no such znode"),
}


@pytest.mark.parametrize("block", EXPECTING_BLOCKS.values(), ids=EXPECTING_BLOCKS)
def test_a_block_that_expects_something_else_only_wraps_a_connection_error(block):
    for raised, gives_up in (ConnectionLoss(), True), (ValueError(), False), (AssertionError(), False):
        for thrown in raised, builtins.ExceptionGroup("tasks", [raised]):
            with pytest.raises(BaseException) as caught, block():
                raise thrown
            assert errors.is_caused_by(caught.value, errors.CONNECTION_ERRORS) == gives_up
            assert errors.failed_check(caught.value) is (raised if isinstance(raised, AssertionError) else None)

    # A block that raises nothing has failed its check, even in the handler of a connection error.
    with pytest.raises(BaseException) as caught:
        try:
            raise ConnectionLoss
        except ConnectionLoss:
            with block():
                pass
    assert errors.failed_check(caught.value) is caught.value


def test_finally_is_clean_up_but_a_handler_is_not():
    with pytest.raises(KeyError) as clean_up:
        try:
            raise ConnectionLoss
        finally:
            {}.pop("znode")
    with pytest.raises(KeyError) as retry:
        try:
            raise ConnectionLoss
        except ConnectionLoss:
            {}.pop("znode")
    group = builtins.ExceptionGroup("teardown", [KeyError(), ConnectionLoss()])
    for error, expected in (clean_up.value, True), (group, True), (retry.value, False):
        assert errors.is_clean_up_after(error, errors.CONNECTION_ERRORS) == expected


def test_time_limit_also_interrupts_the_clean_up(request, monkeypatch):
    monkeypatch.setattr(time_limit, "REPEAT_INTERVAL", 0.5)
    with pytest.raises(pytest.fail.Exception), time_limit.time_limit(request.node, 0.5, lambda _: None):
        try:
            threading.Event().wait()
        finally:
            threading.Event().wait()


def test_shared_labs_are_healed_between_tests(pytester):
    pytester.makeini("[pytest]\nzklab_options = --nodes=1")
    module = """
        import os
        import pytest
        pytestmark = pytest.mark.zklab(nodes=1)

        @pytest.mark.parametrize("turn", range(2))
        def test_shared(zklab_module, zklab_session, turn):
            assert os.environ["ZK_HOSTS"] == zklab_module.hosts
            zklab_session.run("status", check=True)
            zklab_session.kill("n1")
            for lab in zklab_module, zklab_session:
                open(lab.name, "w").close()
    """
    pytester.makepyfile(test_a=module, test_b=module)
    pytester.runpytest().assert_outcomes(passed=4)
    assert len(list(pytester.path.glob("py-*"))) == 3


def test_each_case_on_a_shared_lab_starts_from_the_same_data(pytester):
    pytester.makepyfile("""
        import pytest
        from kazoo.client import KazooClient
        pytestmark = pytest.mark.zklab(nodes=1)

        @pytest.fixture(scope="module")
        def zk(zklab_module):
            zk = KazooClient(zklab_module.hosts, command_retry={"max_tries": 20})
            zk.start()
            zk.create("/jobs")
            yield zk
            zk.stop()
            zk.close()

        @pytest.fixture
        def marker(zk):
            zk.create("/of-the-fixture")

        def test_submit(zk, marker):
            zk.retry(zk.create, "/jobs/job-", sequence=True)
            assert len(zk.retry(zk.get_children, "/jobs")) == 1

        def test_next(zk):
            assert len(zk.retry(zk.get_children, "/jobs")) == 1
    """)
    result = pytester.runpytest("--zklab-sweep", "--zklab-faults=drop-response,expire")
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*test_submit: * 1 misbehaved; fails under drop-response*", "*test_next: 1 of 1 case passed*"])


def test_own_super_user_is_kept_and_data_that_it_protects_is_no_flakiness(pytester, monkeypatch):
    digest = "super:eXJov8znpQ4dl1Mi6FnyKh1mSgw="
    monkeypatch.setenv("JVMFLAGS", f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest}")
    pytester.makepyfile("""
        import pytest
        from kazoo.client import KazooClient
        from kazoo.security import make_digest_acl
        pytestmark = pytest.mark.zklab(nodes=1)

        def test_secret(zklab_module, request):
            zk = KazooClient(zklab_module.hosts, auth_data=[("digest", "super:x")])
            zk.start()
            request.addfinalizer(zk.stop)
            zk.create("/secret", acl=[make_digest_acl("other", "y", all=True)])
            zk.get("/secret")
    """)
    result = pytester.runpytest("--zklab-sweep", "--zklab-faults=drop-response")
    result.stdout.fnmatch_lines(["*test_secret: the test is not repeatable; * not fully reset: *NoAuth*"])
