"""Tests how the runbooks' commands are found, and how their output is compared."""

import unittest

from runbooks import Exchange, read_sections, untested_sections


class RunbookTest(unittest.TestCase):
    def test_commands_are_found_in_lists_and_subsections(self):
        text = "## A\n1. Step\n   ```console\n   zk1,zk2$ a\n   shown\n   ```\n### B\n```console\nzk3$ b\n```\n## C\n```ini\nc\n```\n"
        expected = [Exchange(4, ["zk1", "zk2"], "a", ["shown"]), Exchange(9, ["zk3"], "b")]
        self.assertEqual(read_sections(text), {"A": expected})

    def test_every_section_with_commands_is_run(self):
        self.assertEqual(list(untested_sections()), [])

    def test_only_variable_parts_may_differ(self):
        exchange = Exchange(1, [], "", ["127.0.0.1:2181 serves clients: leader, epoch 2, zxid 0x2a", "…", "Node count: 205"])
        output = "[::1]:2181 serves clients: follower, epoch 7, zxid 0x700000000\nMode: follower\nNode count: 205\n"
        self.assertTrue(exchange.matches(0, output))
        self.assertFalse(exchange.matches(0, output.replace("205", "5")))
        self.assertFalse(exchange.matches(0, output.replace("follower,", "standalone,")))

    def test_command_fails_exactly_if_an_error_is_shown(self):
        self.assertFalse(Exchange(1, [], "").matches(1, ""))
        self.assertFalse(Exchange(1, [], "", ["error: a"]).matches(0, "error: a"))
        self.assertTrue(Exchange(1, [], "", ["error: a"]).matches(1, "error: a"))
