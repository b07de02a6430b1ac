"""Real clients close a session at once after a reconnect, whatever protects their ephemeral znodes."""

import os
import queue
import subprocess

from harness import same, test
from kazoo.client import KazooClient, KazooState
from kazoo.security import CREATOR_ALL_ACL, OPEN_ACL_UNSAFE
from test_curator import java
from test_sasl import PROVIDER
from wire import CLIENT_PORT, NO_NODE, Raw, eventually

PROTECTIONS = ("open", "digest", "sasl")


def disconnect(t, session, password):
    """Takes the session from its connection, and leaves it for the owner to resume."""
    other = Raw(t.host, timeout_ms=40_000, session=session, passwd=password)
    same("the resumed session", other.session, session)
    other.sock.close()


def expect_released(t, parent):
    """The wait is shorter than the session timeout, so an expiry cannot satisfy it."""
    with t.client() as c:
        eventually(f"{parent}/lock is gone", lambda: c.exists(f"{parent}/lock") == NO_NODE, 15)


@test("sasl", "standalone")
def test_kazoo_closes_a_resumed_session(t):
    options = {
        "digest": {"auth_data": [("digest", "ann:secret")]},
        "sasl": {
            "sasl_options": {"mechanism": "DIGEST-MD5", "username": "bob", "password": "bobsecret"}
        },
    }
    for protection in PROTECTIONS:
        parent, states = f"{t.path}-{protection}", queue.Queue()
        client = KazooClient(f"{t.host}:{CLIENT_PORT}", timeout=40, **options.get(protection, {}))
        client.start(timeout=20)
        client.create(parent, acl=OPEN_ACL_UNSAFE if protection == "open" else CREATOR_ALL_ACL)
        client.create(f"{parent}/lock", ephemeral=True)

        client.add_listener(states.put)
        disconnect(t, *client.client_id)
        seen = [states.get(timeout=30) for _ in range(2)]
        same("states", seen, [KazooState.SUSPENDED, KazooState.CONNECTED])
        client.stop()
        client.close()
        expect_released(t, parent)


@test("sasl", "standalone")
def test_java_closes_a_resumed_session(t):
    jaas = os.path.join(t.ensemble.dir, "resumed.conf")
    with open(jaas, "w") as f:
        login = f'{PROVIDER}.DigestLoginModule required username="bob" password="bobsecret"'
        f.write(f"Client {{ {login}; }};\n")

    for library in ("java", "curator"):
        for protection in PROTECTIONS:
            parent = f"{t.path}-{library}-{protection}"
            args = java("ResumedClose.java", f"{t.host}:{CLIENT_PORT}", parent, library, protection)
            if protection == "sasl":
                args.insert(1, f"-Djava.security.auth.login.config={jaas}")
            process = subprocess.Popen(args, stdout=subprocess.PIPE, text=True)
            try:
                session, password = process.stdout.readline().split()
                disconnect(t, int(session), bytes.fromhex(password))
                same("exit status", process.wait(timeout=60), 0)
            finally:
                process.kill()
            expect_released(t, parent)
