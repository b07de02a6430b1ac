"""Records an election of real servers as a report, and reads the player's frames from a report."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any


def record(zklab: Path, report: Path, nodes: int = 5) -> None:
    """Kills the leader while the server with the highest id lags, so that the zxid matters."""

    def run(line: str, *more: str) -> None:
        command = [str(zklab), "-L", f"election-{os.getpid()}", *line.split(), *more]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    run(f"up --nodes {nodes} --one-by-one --timeout 120s --owner={os.getpid()}")
    try:
        run(f"partition cut leader:n{nodes} --style reset")
        run("cli leader create /missed")
        run("kill-leader --html", str(report))
    finally:
        run("down")


def read_playback(report: Path, epoch: int) -> Any:
    """Returns the playback of the election that established an epoch."""
    pattern = rf'became leader of epoch {epoch}\b[^<]*</summary>\s*<script[^>]*>([^<]*)'
    (text,) = re.findall(pattern, report.read_text())
    return json.loads(text)
