#!/usr/bin/env python3
"""Drives the election player of real reports in headless Chromium. Tests $ZKLAB.

Fails on any exception, error or warning in the browser's console.
"""

import os
import subprocess
import tempfile
from pathlib import Path

from browser import Browser, PageError, start_browser
from recorded_election import record

ROOT = Path(__file__).resolve().parents[2]
ZKLAB = Path(os.environ.get("ZKLAB", ROOT / "target/release/zklab")).resolve()
HELPERS = """
var player = document.querySelector(".player"), part = (selector) => player.querySelector(selector);
var all = (selector) => [...player.querySelectorAll(selector)];
var playback = JSON.parse(player.nextElementSibling.textContent);
var shown = () => ({
  text: part(".sentence").textContent,
  clock: part(".clock b").textContent,
  phase: part("[aria-current]")?.dataset.phase ?? null,
  servers: all(".server:not(.previous)").map((card) => [".sid", ".activity"].map((one) => card.querySelector(one).textContent)),
  messages: all(".packet title").flatMap(({ textContent }) => {
    const [link, labels] = textContent.split(": ");
    return labels.split(", ").map((label) => `${link}: ${label}`);
  }).sort(),
});
var doCardsFit = () => all(".server:not(.previous) .box").map((box) => box.getBoundingClientRect()).every((a, index, boxes) =>
  a.left >= 0 && a.right <= innerWidth &&
  boxes.slice(0, index).every((b) => a.right < b.left || b.right < a.left || a.bottom < b.top || b.bottom < a.top));
"""


def open_player(browser: Browser, report: Path, width: int = 1280, **preferences: str) -> None:
    browser.open(report, width, **preferences)
    browser.evaluate(HELPERS)


def check_steps(browser: Browser) -> None:
    """Steps through the election by keyboard, and compares each picture with its frame."""
    assert browser.evaluate("player.parentNode.id") != "election-1", "the report opens at the startup"
    assert browser.evaluate("scrollY > 0 && doCardsFit() && document.documentElement.scrollWidth <= innerWidth")
    servers: dict[str, list[str]] = {}
    for frame in browser.evaluate("playback.frames"):
        servers |= {one["id"]: [one["id"], one["activity"]] for one in frame["servers"]}
        messages = sorted(f"{one['from']} → {one['to']}: {one['label']}" for one in frame["messages"])
        expected = {key: frame[key] for key in ("text", "clock", "phase")} | {"servers": list(servers.values()), "messages": messages}
        shown = browser.evaluate("shown()")
        assert shown == expected, (shown, expected)
        browser.press("ArrowRight")


def check_controls(browser: Browser) -> None:
    def state() -> list[object]:
        return list(browser.evaluate('[+part("input").value, part(".play").textContent]'))

    # The test fires the player's timer itself, so that a slow host cannot change the result.
    browser.evaluate("var due, delay; setTimeout = (call, ms) => { due = call; delay = ms; return 1; }; clearTimeout = () => { due = null; }")
    last = browser.evaluate("playback.frames.length - 1")
    for key, expected in [("End", [last, "Replay"]), ("ArrowLeft", [last - 1, "Play"]), ("Home", [0, "Play"]), (" ", [1, "Pause"])]:
        browser.press(key)
        assert state() == expected, (key, state())
    for script, expected in [
        ("due()", [2, "Pause"]),
        ('part(".play").click(); due?.()', [2, "Play"]),
        ('part(".next").click()', [3, "Play"]),
        ('part("input").value = 6; part("input").dispatchEvent(new Event("input")); part(".back").click()', [5, "Play"]),
        ('part(".play").click(); while (due) due()', [last, "Replay"]),
        ('part(".play").click()', [0, "Pause"]),
    ]:
        browser.evaluate(script)
        assert state() == expected, (script, state())

    for speed in (0.5, 4, 1):
        browser.evaluate(f'part(".speed").value = {speed}; part(".speed").dispatchEvent(new Event("change"))')
        assert browser.evaluate("playback.frames[0].show_ms / delay") == speed and state() == [0, "Pause"], speed
    assert browser.evaluate('all("details").map((details) => details.open)') == [False, False]


def check_preferences(browser: Browser, report: Path) -> None:
    colors = set()
    for motion, scheme in [("no-preference", "light"), ("reduce", "dark")]:
        open_player(browser, report, reduced_motion=motion, color_scheme=scheme)
        is_moving = browser.evaluate('playback.frames.some(() => (part(".next").click(), document.getAnimations().length))')
        assert is_moving == (motion != "reduce"), motion
        colors.add(browser.evaluate('getComputedStyle(part(".box")).fill'))
    assert len(colors) == 2, colors
    assert browser.evaluate("""new Promise((done) => {
      const details = document.querySelector("[open] .messages");
      details.ontoggle = () => done(details.querySelector("svg text").getBBox().width > 0);
      details.open = true;
    })"""), "the diagram is missing"
    browser.call("Emulation.setScriptExecutionDisabled", value=True)
    browser.open(report)
    for selector, is_present in [(".player", False), ("[open] .logs", True), ("[open] .diagram", True)]:
        assert browser.evaluate(f"!!document.querySelector('{selector}')") == is_present, selector
    browser.call("Emulation.setScriptExecutionDisabled", value=False)


def check_every_election(browser: Browser, report: Path) -> None:
    """Plays all elections and rejoins of an old run with partitions and a pause."""
    subprocess.run([ZKLAB, "report", ROOT / "zklab/testdata/report/failing", "--html", report], check=True)
    browser.open(report)
    classes = browser.evaluate("""(async () => {
      const seen = new Set();
      for (const details of document.querySelectorAll(".electing")) {
        if (!details.open) await new Promise((done) => { details.ontoggle = done; details.open = true; });
        for (let step = 0; step < details.querySelector("input").max; step++) {
          details.querySelector(".next").click();
          for (const group of details.querySelectorAll(".stage g")) group.classList.forEach((name) => seen.add(name));
        }
        details.querySelector(":scope > button").click();
      }
      return [...seen];
    })()""")
    assert {"cut", "DOWN", "LOOKING", "LEADING"} <= set(classes), classes


def check_errors_are_noticed(browser: Browser) -> None:
    for script in ["console.error('planted')", "reportError(new Error('planted'))"]:
        try:
            browser.evaluate(script)
            browser.evaluate("0")
        except PageError:
            continue
        raise AssertionError(f"{script} did not fail the test")


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        reports = {nodes: Path(directory, f"{nodes}.html") for nodes in (3, 5, 9)}
        for nodes, report in reports.items():
            record(ZKLAB, report, nodes)
        with start_browser() as browser:
            for report in reports.values():
                for width in (1280, 375):
                    open_player(browser, report, width)
                    check_steps(browser)
            check_controls(browser)
            check_preferences(browser, reports[3])
            check_every_election(browser, Path(directory, "old.html"))
            check_errors_are_noticed(browser)
    print("the player works with 3, 5 and 9 servers, on a desktop and on a phone")


if __name__ == "__main__":
    main()
