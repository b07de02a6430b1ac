"""SASL between servers: zkd beside Apache in an ensemble that gets passwords while it serves, and then lets nobody in without."""

import os
import signal

from harness import same, test
from servers import Ensemble
from test_failover import Load
from wire import eventually

MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
# In this order, as Apache's guide has it: each server is restarted for each of them.
STEPS = ("quorum.auth.enableSasl", "quorum.auth.learnerRequireSasl", "quorum.auth.serverRequireSasl")


def with_passwords(run, name, kinds, keys):
    """An ensemble whose servers have a JAAS file."""
    ensemble = Ensemble(run, name, kinds, keys={"fips-mode": "false", **keys})
    path = os.path.join(ensemble.dir, "jaas.conf")
    with open(path, "w") as f:
        f.write(f'QuorumServer {{ {MODULE} user_zoo="mellon\\"2"; }};\n')
        f.write(f'QuorumLearner {{ {MODULE} username="zoo" password="mellon\\"2"; }};\n')
    ensemble.keys["java.security.auth.login.config"] = path
    return ensemble


@test("quorum-auth")
def test_mixed_ensemble_loses_its_leaders(t):
    ensemble = with_passwords(t.run, "quorum-auth", ["zkd", "apache", "zkd"], dict.fromkeys(STEPS, "true")).start()
    try:
        load, kinds = Load(ensemble, t.path), set()
        load.progress()
        # Who leads next depends on who has the newest history.
        for _ in range(12):
            if len(kinds) == 2:
                break
            kinds.add(ensemble.change_leader(load).kind)
        load.end()
        load.verify(ensemble)
        same("who has led", kinds, {"zkd", "apache"})
    finally:
        ensemble.stop()


@test("quorum-auth")
def test_mixed_ensemble_gets_passwords_while_it_serves(t):
    ensemble = with_passwords(t.run, "quorum-auth-steps", ["zkd", "apache", "zkd"], {}).start()
    try:
        load = Load(ensemble, t.path)
        for step in STEPS:
            ensemble.keys[step] = "true"
            for server in ensemble.servers:
                ensemble.take_out([server], signal.SIGTERM)
                load.progress()
                ensemble.take_in([server])
        load.end()
        load.verify(ensemble)
        # Whoever has none is not let in any more.
        ensemble[1].stop()
        for step in STEPS:
            del ensemble.keys[step]
        ensemble[1].start()
        refused = "quorum.auth.serverRequireSasl=true requires"
        eventually("server 1 is refused", lambda: refused in open(ensemble[3].log, errors="replace").read(), 30)
        same("server 1", ensemble[1].mode(), "")
    finally:
        ensemble.stop()
