"""Tests that the tiers select every test, and that the results of Rust tests are counted."""

import contextlib
import io
import os
import runpy
import subprocess
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from unittest import mock

import prerequisites
import rust_tests
from counts import Counts, read_counts
from rust_tests import ALL_GROUPS, Executable
from scheduler import Scheduler

SCRIPT = runpy.run_path(str(prerequisites.ROOT / "scripts/test"))
SAMPLE = """
#[test] fn passes() { println!("test result: ok. 7 passed; 0 failed; 0 ignored") }
#[test] fn fails() { panic!() }
#[test] #[ignore] fn ignored() {}
#[test] fn returns_early() { eprintln!("skipped: only root can") }
#[test] fn crashes() { std::process::exit(3) }
"""


class TierTest(unittest.TestCase):
    def test_tiers_have_every_step_and_share_only_the_first_build(self):
        first, second = (set(SCRIPT["select"](chosen)[0]) for chosen in ([], ["extended"]))
        self.assertEqual(first | second, set(SCRIPT["STEPS"]))
        self.assertEqual({one.name for one in first & second}, {"build-deps", "build"})
        self.assertFalse([one for one in first if one.requires or one.wants])

    def test_first_tier_builds_once_and_omits_only_the_long_targets(self):
        first, _ = SCRIPT["select"]([])
        builds = [step.name for step in first if step.command.startswith(SCRIPT["BUILD_TESTS"])]
        self.assertEqual(builds, ["build"])
        self.assertEqual(SCRIPT["unselected_groups"](first), {"simulation", "fuzz", "damage", "broken", "repeats"})

    def test_every_selection_runs_to_its_end(self):
        names = [step.name for step in SCRIPT["STEPS"]]
        for chosen in ([], ["extended"], ["quick"], names):
            steps = [replace(step, command="true", requires="") for step in SCRIPT["select"](chosen)[0]]
            with tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(io.StringIO()):
                scheduler = Scheduler(steps, Path(directory), Path(directory))
                scheduler.run()
            self.assertCountEqual(scheduler.steps_with("ok"), [step.name for step in steps])

    def test_group_without_a_step_is_found(self):
        steps = [one for one in SCRIPT["STEPS"] if one.name != "fuzz"]
        self.assertEqual(SCRIPT["unselected_groups"](steps), {"fuzz"})

    def test_new_executable_has_one_group(self):
        for name, group in [("zkd-new", "other"), ("zkd::new", "other"), ("zklab::new", "lab")]:
            executable = Executable(name, Path(), "")
            self.assertEqual([g for g in ALL_GROUPS if executable.filter_for(g) is not None], [group])


class RustResultTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        cls.sample = Executable("sample", Path(directory.name), f"{directory.name}/sample")
        subprocess.run(["rustc", "--test", "-o", cls.sample.path, "-"], input=SAMPLE, text=True, check=True)

    def test_each_result_is_counted(self):
        output, counts, failures = rust_tests.run_executable(self.sample, ["--skip", "crashes"])
        self.assertEqual((counts, [one.test for one in failures]), (Counts(1, 1, 2), ["fails"]))
        self.assertIn("\nskipped: only root can\n", output)

    def test_crash_is_a_failure_without_a_name(self):
        _, counts, failures = rust_tests.run_executable(self.sample, ["crashes"])
        self.assertEqual((counts, [one.test for one in failures]), (Counts(0, 1, 0), [""]))

    def test_missing_tool_skips_its_tests_but_fails_in_ci(self):
        for program, is_ci, expected in [
            ("sh", True, (0, Counts(passed=1))),
            (os.devnull, False, (0, Counts(skipped=1))),
            (os.devnull, True, (1, Counts(failed=1))),
        ]:
            known, output = {"tool": prerequisites.program(program)}, io.StringIO()
            with mock.patch.multiple(prerequisites, PREREQUISITES=known, IS_CI=is_ci), mock.patch.multiple(
                rust_tests,
                TOOL_TESTS={"sample": ("tool", ["passes"])},
                read_executables=lambda _: [self.sample],
                find_nextest=lambda: None,
            ), contextlib.redirect_stdout(output):
                code = rust_tests.run("build", "tools", [])
            self.assertEqual((code, read_counts(output.getvalue())), expected)
