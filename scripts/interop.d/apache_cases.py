"""Remembers the files with which the groups that run only Apache ZooKeeper have passed here.

These groups cannot change with zkd, so `--skip-unchanged` omits them until such a file changes.
"""

import glob
import hashlib
import os
import re
from pathlib import Path

import servers

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "zkd-interop")


def is_apache_only(group: str) -> bool:
    return re.fullmatch(r"differences-(standalone|ensemble|own)-apache", group) is not None


def record_of(group: str) -> Path:
    """Returns the file that exists if the group has passed with the current tests and jars."""
    tests = [file for file in Path(__file__).parent.iterdir() if file.is_file()]
    class_path = f"{servers.SERVER_CLASSPATH}:{servers.CLASSPATH}"
    jars = [Path(jar) for pattern in class_path.split(":") for jar in glob.glob(pattern)]
    digest = hashlib.sha256()
    for file in sorted(tests) + sorted(jars):
        digest.update(file.name.encode() + file.read_bytes())
    return CACHE / f"passed-{group}-{digest.hexdigest()[:16]}"


def record_pass(group: str) -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    record_of(group).touch()
