"""How a step reports its tests to scripts/test.

A step with several tests prints `Counts` as its last line. For each test that the host cannot run,
it prints `skipped: TEST needs WHAT`.
"""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Counts:
    """Numbers of tests or steps, by their result."""

    passed: int = 0
    failed: int = 0
    skipped: int = 0

    def __add__(self, other: Counts) -> Counts:
        return Counts(
            self.passed + other.passed, self.failed + other.failed, self.skipped + other.skipped
        )

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed, {self.skipped} skipped"


def read_counts(output: str) -> Counts | None:
    found = re.search(r"^(\d+) passed, (\d+) failed, (\d+) skipped\n\Z", output, re.MULTILINE)
    return Counts(*map(int, found.groups())) if found else None


def summarize_skips(output: str) -> list[str]:
    """Returns the `skipped:` lines, with one line for all tests that lack the same thing."""
    by_reason: dict[str, list[str]] = {}
    for line in dict.fromkeys(re.findall(r"^skipped: .*", output, re.MULTILINE)):
        by_reason.setdefault(line.split(" needs ", 1)[-1], []).append(line)
    return [
        lines[0] if len(lines) == 1 else f"skipped: {len(lines)} tests need {reason}"
        for reason, lines in by_reason.items()
    ]
