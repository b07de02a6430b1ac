"""How a failed step tells scripts/test which of its tests to repeat.

A step offers its failed tests only if all of them use real processes or the real clock.
"""

import json
import os
from pathlib import Path

# The variable that names the step's file of offers.
VARIABLE = "ZKD_FAILED_TESTS"
TEST_LIMIT_S = 600


def offer(test: str, command: str) -> None:
    """Records the shell command that runs only this test. Does nothing outside scripts/test."""
    if file := os.environ.get(VARIABLE):
        with open(file, "a") as offers:
            print(json.dumps([test, command]), file=offers)


def read(file: Path) -> dict[str, str]:
    """Returns the command of each offered test."""
    return dict(map(json.loads, file.read_text().splitlines())) if file.exists() else {}
