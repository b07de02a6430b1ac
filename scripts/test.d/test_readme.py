"""Tests how the README's commands are found and checked."""

import subprocess
import unittest
from unittest import mock

from readme import Example, check_examples, read_examples


class ReadmeTest(unittest.TestCase):
    def test_commands_are_found_in_order(self):
        text = "    a # b\n```console\n$ c \\\n    d\n    shown\n$ e\n```\n```text\n    output\n```\n    f\n"
        expected = [Example("a # b"), Example("c \\\n    d", "    shown\n"), Example("e"), Example("f")]
        self.assertEqual(list(read_examples(text)), expected)

    def test_no_block_is_ignored(self):
        for kind in ("", "sh", "toml"):
            with self.assertRaisesRegex(SystemExit, "is not a copy"):
                list(read_examples(f"```{kind}\na\n```\n"))

    def check(self, *examples):
        with mock.patch("signal.alarm"), \
                subprocess.Popen(["bash"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shell:
            check_examples(shell, [Example("ss() { :; }"), *examples])

    def test_expected_results_pass(self):
        self.check(
            Example("cat; printf 'a took over'", "b took over"),
            Example("(exit 7)", "FAIL fails"),
            Example("((++attempts == 3)) || (exit 4)"),
            Example("(sleep 0.1; echo server stopped) &"),
        )

    def test_other_results_fail(self):
        for example, message in [
            (Example("((++attempts == 2)) || (exit 6)"), "exited with 6"),
            (Example("(exit 4)"), "exited with 4"),
            (Example("true", "FAIL fails"), "exited with 0"),
            (Example("echo 4/5 voters serving", "5/5 voters serving"), "did not print"),
            (Example("ss() { echo LISTEN; }"), "still running"),
            (Example("exit"), "ended the shell"),
        ]:
            with self.assertRaisesRegex(SystemExit, message):
                self.check(example)
