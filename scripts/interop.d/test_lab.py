"""An application's tests as the load of a lab: the example in `examples/kazoo`, while ten leaders die."""

import os
import subprocess
import sys

from harness import same, test

EXAMPLE = os.path.join(os.path.dirname(__file__), "..", "..", "examples", "kazoo")


@test("lab")
def test_own_tests(t):
    # Cargo puts both programs into one folder.
    zklab = os.path.join(os.path.dirname(t.run.zkd), "zklab")
    pytest = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", os.path.normpath(EXAMPLE)]
    done = subprocess.run(
        [zklab, "test", "--seed", "8f21c0", "--every", "1s", "--runs", os.path.join(t.run.dir, "runs"), "--", *pytest],
        capture_output=True, text=True, timeout=300,
        env={**os.environ, "LEADERS": "10", "PYTHONDONTWRITEBYTECODE": "1", "ZKLAB_LAB": ""})
    same(f"exit code ({(done.stdout + done.stderr)[-800:]})", done.returncode, 0)
