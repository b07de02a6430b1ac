"""Tests which failures the scheduler repeats, its limits and its output."""

import contextlib
import io
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import scheduler
from scheduler import Scheduler, Step

FAILS_ONCE = "echo run >>runs; [ $(wc -l <runs) -gt 1 ]"
ALWAYS_FAILS = "echo run >>runs; false"


def offering(**tests):
    lines = "".join(f'["{name}", "{command}"]\n' for name, command in tests.items())
    return f"printf %s '{lines}' >$ZKD_FAILED_TESTS; false"


class SchedulerTest(unittest.TestCase):
    def outcome(self, *steps):
        """Returns the failed steps, the flaky tests and the lines that the steps have written."""
        self.output = io.StringIO()
        with tempfile.TemporaryDirectory() as name, contextlib.redirect_stdout(self.output):
            runs = Path(name, "runs")
            runs.touch()
            runner = Scheduler(list(steps), Path(name), Path(name))
            failed = runner.run()
            runner.print_summary()
            return failed, list(runner.flaky), runs.read_text().split()

    def test_other_steps_are_never_repeated(self):
        self.assertEqual(self.outcome(Step("unit", FAILS_ONCE)), (["unit"], [], ["run"]))

    def test_real_time_step_is_repeated_once(self):
        flaky = Step("lab", FAILS_ONCE, is_real_time=True)
        self.assertEqual(self.outcome(flaky), ([], ["lab"], ["run", "run"]))
        broken = Step("lab", ALWAYS_FAILS, is_real_time=True)
        self.assertEqual(self.outcome(broken), (["lab"], [], ["run", "run"]))

    def test_offered_tests_are_repeated_after_all_steps(self):
        lab = Step("lab", offering(a="echo a >>runs", b="echo b >>runs"))
        last = Step("last", "echo last >>runs", is_exclusive=True)
        self.assertEqual(self.outcome(lab, last), ([], ["a", "b"], ["last", "a", "b"]))

    def test_step_fails_if_any_offered_test_fails_again(self):
        lab = Step("lab", offering(a="true", b="false"))
        self.assertEqual(self.outcome(lab), (["lab"], ["a"], []))

    def test_number_of_running_steps_is_limited(self):
        for limit in (1, 2, 4, 5):
            counts, wait = [], Scheduler.wait_for_one

            def counting(runner, counts=counts, wait=wait):
                counts.append(len(runner.running))
                wait(runner)

            with mock.patch.object(scheduler, "CONCURRENT_STEPS", limit), \
                    mock.patch.object(Scheduler, "wait_for_one", counting):
                outcome = self.outcome(*(Step(name, "echo run >>runs") for name in "abcd"))
            self.assertEqual((outcome, max(counts)), (([], [], ["run"] * 4), min(limit, 4)))

    def test_hanging_step_is_named_and_ended(self):
        with mock.patch.object(scheduler, "STEP_LIMIT_S", 0.5):
            self.assertEqual(self.outcome(Step("hang", "sleep 1000")), (["hang"], [], []))
        self.assertRegex(self.output.getvalue(), "hang has not ended.*\n.*sleep 1000")

    def test_long_step_shows_its_last_line(self):
        print_progress = Scheduler.print_progress

        def releasing(runner):
            print_progress(runner)
            if "second" in self.output.getvalue():
                (runner.root / "shown").touch()

        step = Step("long", "echo first; echo second; until [ -e shown ]; do sleep 0.01; done")
        with mock.patch.multiple(scheduler, PROGRESS_INTERVAL_S=0, STEP_LIMIT_S=60), \
                mock.patch.object(Scheduler, "print_progress", releasing):
            self.assertEqual(self.outcome(step), ([], [], []))
        self.assertRegex(self.output.getvalue(), r"long +running +0:\d\d  second")

    def test_summary_counts_a_repeated_test_once(self):
        again = offering(a="echo 1 passed, 0 failed, 0 skipped", b="false")
        self.outcome(
            Step("lab", f"echo 3 passed, 2 failed, 1 skipped; {again}"),
            Step("unit", "echo 1 passed, 0 failed, 0 skipped; echo 10 passed, 0 failed, 4 skipped"),
            Step("tutorial", "echo 0 passed, 1 failed, 0 skipped; echo as expected"),
            Step("later", "true", needs=("lab",)),
        )
        self.assertIn(
            "tests: 14 passed, 1 failed, 5 skipped\nsteps: 2 passed, 1 failed, 1 skipped",
            self.output.getvalue(),
        )

    def test_skips_with_one_reason_share_a_line(self):
        self.outcome(Step("lab", "printf 'skipped: %s needs %s\\n' a root b git c root"))
        self.assertIn("skipped: 2 tests need root\n  skipped: b needs git", self.output.getvalue())
        self.assertIn("with skipped parts: lab", self.output.getvalue())


if __name__ == "__main__":
    unittest.main()
