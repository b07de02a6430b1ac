"""Tests that a failed download is a missing prerequisite, which skips only the tests that need it."""

import contextlib
import io
import itertools
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import downloads
import prerequisites
from counts import Counts, read_counts
from prerequisites import Prerequisite

sys.path.append(str(prerequisites.ROOT / "scripts/interop.d"))
import harness


class PrerequisiteTest(unittest.TestCase):
    def test_partial_download_is_missing(self):
        for is_complete in (False, True):

            def maven(*command, is_complete=is_complete):
                Path(command[-2].partition("=")[2]).mkdir(parents=True)
                if not is_complete:
                    raise subprocess.CalledProcessError(1, command)

            with tempfile.TemporaryDirectory() as cache, \
                    mock.patch.multiple(downloads, CACHE=Path(cache), run=maven):
                downloads.download("apache")
                self.assertEqual(downloads.completion_path("apache").exists(), is_complete)

    def test_tool_is_missing_only_if_both_installers_fail(self):
        for name, working in itertools.product(downloads.TOOL_VERSIONS, ("micromamba", "cargo", None)):

            def installer(command, name=name, working=working, **_):
                if command[0] != working:
                    raise subprocess.CalledProcessError(1, command)
                downloads.completion_path(name).parent.mkdir(parents=True)
                downloads.completion_path(name).touch(0o755)

            with tempfile.TemporaryDirectory() as cache, mock.patch.dict("os.environ", PATH=cache), \
                    mock.patch.object(downloads, "CACHE", Path(cache, "tests")), \
                    mock.patch("subprocess.run", installer):
                downloads.download(name)
                self.assertEqual(name in prerequisites.missing_names([name]), working is None)

    def test_only_a_missing_download_needs_its_tool(self):
        known = {
            "tool": Prerequisite("", lambda: False),
            "cached": Prerequisite("", lambda: True, download_needs=("tool",)),
            "absent": Prerequisite("", lambda: False, download_needs=("tool",)),
        }
        with mock.patch.dict(prerequisites.PREREQUISITES, known):
            self.assertEqual(prerequisites.missing_names(["cached"]), [])
            self.assertEqual(prerequisites.missing_names(["absent"]), ["tool", "absent"])

    def test_interop_skips_only_the_tests_that_lack_something_but_fails_in_ci(self):
        def lacks(_):
            prerequisites.require("absent")

        def passes(_):
            pass

        tests = [("a", None, "first", lacks), ("a", None, "second", passes), ("b", None, "third", passes)]
        for is_ci, expected in [(False, (0, Counts(1, 0, 2))), (True, (1, Counts(1, 2, 0)))]:
            output = io.StringIO()
            with tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(output), \
                    mock.patch.dict(prerequisites.PREREQUISITES, absent=Prerequisite("a KDC", lambda: False)), \
                    mock.patch.multiple(harness, _tests=tests, IS_CI=is_ci):
                code = harness.Run("zkd", None, directory, None, [], {"a": passes, "b": lacks}).run()
            self.assertEqual((code, read_counts(output.getvalue())), expected)
            self.assertRegex(output.getvalue(), "a/first:? needs a KDC")
