#!/usr/bin/env python3
"""Tests the alerting rules with promtool, and compares their metrics with those of real servers.

The unit tests show that each rule fires for certain series. A lab with half-broken servers then has
to export those series, with the same labels. ZKD and ZKLAB name the programs.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

from prerequisites import SEARCH_PATH

ROOT = Path(__file__).resolve().parents[2]
RULES = ROOT / "configs/grafana/alerts.yaml"
TESTS = ROOT / "scripts/test.d/alert_tests.yaml"
MANUAL = ROOT / "docs/operate/monitoring.md"
TIMEOUT_S = 90
SETTINGS = (
    "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
    "client.portUnification=true",
    f"ssl.keyStore.location={ROOT}/zkd/testdata/tls/server.p12",
    "ssl.keyStore.password=mellon",
    f"ssl.trustStore.location={ROOT}/zkd/testdata/tls/ca.pem",
)


def check_same_alerts() -> None:
    rules = set(re.findall(r"- alert: (\w+)", RULES.read_text()))
    for file, pattern in ((TESTS, r"alertname: (\w+)"), (MANUAL, r"`(Zkd\w+)`")):
        if differing := rules ^ set(re.findall(pattern, file.read_text())):
            sys.exit(f"{RULES.name} and {file.name} differ in these alerts: {sorted(differing)}")


def run_promtool() -> None:
    promtool = shutil.which("promtool", path=SEARCH_PATH)
    if not promtool:
        sys.exit("promtool is missing; run scripts/test.d/prerequisites.py promtool")
    subprocess.run([promtool, "check", "rules", RULES], check=True)
    subprocess.run([promtool, "test", "rules", TESTS], check=True)


def metrics_and_labels(series: list[str]) -> set[str]:
    """Returns `NAME` for each series, and `NAME{LABEL}` for each of its labels but `instance`."""
    found = set()
    for line in series:
        name = re.split("[{ ]", line)[0]
        labels = set(re.findall(r'(\w+)="', line)) - {"instance"}
        found |= {name, *(f"{name}{{{label}}}" for label in labels)}
    return found


def zklab(*arguments: str) -> Any:
    command = [os.environ["ZKLAB"], "-L", f"alerts-{os.getpid()}", "--json", *arguments]
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        sys.exit(f"`zklab {' '.join(arguments)}` failed: {done.stdout}")
    return json.loads(done.stdout)


def scrape(address: str) -> set[str]:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"http://{address}/metrics", timeout=TIMEOUT_S) as response:
        return metrics_and_labels(response.read().decode().splitlines())


def check_real_metrics() -> None:
    # Prometheus itself records `up`.
    missing = metrics_and_labels(re.findall(r"series: (.*)", TESTS.read_text())) - {"up"}
    options = [f"--set={setting}" for setting in SETTINGS]
    features = {finding["name"]: finding["ok"] for finding in zklab("doctor")["findings"]}
    if features["disk faults"]:
        options.append("--disk-faults")
    lab = zklab("up", "--nodes=3", "--tick=2s", "--net=proxy", f"--owner={os.getpid()}", *options)
    try:
        zklab("partition", "firewall", "follower[0]")
        if features["disk faults"]:
            zklab("disk", "follower[1]", "--slow-fsync=60m")
        else:
            print("skipped: the metrics of a stalled and lagging server need disk faults")
            needs_disk = ("server_disk_stalled", "server_lagging")
            missing = {name for name in missing if not name.startswith(needs_disk)}
        zklab("cli", "leader", "create", "/write-that-needs-an-fsync")
        deadline = time.monotonic() + TIMEOUT_S
        while missing := missing.difference(*map(scrape, dict(lab["ports"])["metrics"])):
            if time.monotonic() > deadline:
                sys.exit(f"no server exported {sorted(missing)}")
            time.sleep(0.5)
    finally:
        zklab("down")
    print("the servers export the metrics and labels of the rules")


if __name__ == "__main__":
    check_same_alerts()
    run_promtool()
    check_real_metrics()
