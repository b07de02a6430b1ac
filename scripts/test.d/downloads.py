#!/usr/bin/env python3
"""Pinned jars, Python packages and tools of the extended tests, which prerequisites.py downloads.

  downloads.py NAME    prints the directory of `python-packages`, of a set of jars, or of a tool

A directory's name changes with the pinned versions, so checkouts can share the cache.
"""

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "zkd-tests")
POM = Path(__file__).resolve().with_name("jars.pom")
REQUIREMENTS = POM.with_name("requirements.txt")
TIMEOUT_S = 600

# ZooKeeper's version in each set of jars. The names are profiles of jars.pom. The clients have
# the version with which scripts/interop.d/zkcli.expected was recorded.
ZOOKEEPER_VERSIONS = {"apache": "3.9.6", "apache-admin": "3.9.6", "apache-3.10": "3.10.0", "clients": "3.8.0"}
# pip's arguments for each set of packages. kerberos is separate, because it needs C headers.
PIP_ARGUMENTS = {"python-packages": ["-r", str(REQUIREMENTS)], "python-kerberos": ["kerberos==1.3.1"]}
VENV = CACHE / f"venv-{zlib.crc32(REQUIREMENTS.read_bytes() + sys.version.encode()):08x}"
# Programs that conda-forge and crates.io have under the same name.
TOOL_VERSIONS = {"cargo-deny": "0.19.0", "mdbook": "0.5.2"}


def tool_prefix(name: str) -> Path:
    """Returns the directory whose `bin` has a tool."""
    return CACHE.parent / f"zkd-{name}-{TOOL_VERSIONS[name]}"


def find_tool(name: str) -> str | None:
    return shutil.which(name, path=f"{tool_prefix(name)}/bin:{os.environ['PATH']}")


def release_dir(name: str) -> Path:
    """Returns the directory whose `lib` has a set of jars, as in an unpacked release."""
    return CACHE / f"jars-{ZOOKEEPER_VERSIONS[name]}-{zlib.crc32(POM.read_bytes() + name.encode()):08x}"


def class_path(name: str) -> str:
    return f"{release_dir(name)}/lib/*"


def completion_path(name: str) -> Path:
    """Returns the path that exists only after a download has succeeded."""
    if name in TOOL_VERSIONS:
        return tool_prefix(name) / "bin" / name
    if name in PIP_ARGUMENTS:
        return VENV / f"installed-{Path(PIP_ARGUMENTS[name][-1]).name}"
    return release_dir(name)


@contextlib.contextmanager
def locked_cache() -> Iterator[None]:
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run(*command: str | Path) -> None:
    # This option reduces the CPU time of a short-lived JVM.
    variables = {"MAVEN_OPTS": "-XX:TieredStopAtLevel=1", **os.environ}
    subprocess.run(list(map(str, command)), env=variables, check=True, timeout=TIMEOUT_S, stdout=sys.stderr)


def download_jars(name: str) -> None:
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        release = Path(directory, "release")
        options = [f"-Dapache.version={ZOOKEEPER_VERSIONS[name]}", f"-DoutputDirectory={release}/lib"]
        run("mvn", "-q", "-B", "-f", POM, "-P", name, *options, "dependency:copy-dependencies")
        release.rename(release_dir(name))


def install_packages(name: str) -> None:
    if not (VENV / "bin/pip").exists():
        run(sys.executable, "-m", "venv", VENV)
    options = ["-q", "--disable-pip-version-check"]
    run(VENV / "bin/pip", "install", *options, *PIP_ARGUMENTS[name])
    completion_path(name).touch()


def install_tool(name: str) -> None:
    """Installs conda-forge's build of a tool, or else compiles it, which takes several minutes."""
    prefix, version = tool_prefix(name), TOOL_VERSIONS[name]
    try:
        run("micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", "-p", prefix, f"{name}={version}")
    except (OSError, subprocess.SubprocessError) as error:
        print(f"compiling {name}, because micromamba did not install it: {error}", file=sys.stderr)
        subprocess.run(["cargo", "install", "--locked", "--debug", f"--root={prefix}", f"{name}@{version}"], check=True)


def download(name: str) -> None:
    """Downloads a tool, or a set of jars or packages. After a failure, it is still missing."""
    try:
        with locked_cache():
            if completion_path(name).exists():
                return
            if name in TOOL_VERSIONS:
                install_tool(name)
            elif name in PIP_ARGUMENTS:
                install_packages(name)
            else:
                download_jars(name)
    except (OSError, subprocess.SubprocessError) as error:
        print(f"failed to download {name}: {error}", file=sys.stderr)


if __name__ == "__main__":
    directories = {"python-packages": VENV, **{name: release_dir(name) for name in ZOOKEEPER_VERSIONS}}
    directories.update({name: tool_prefix(name) for name in TOOL_VERSIONS})
    if len(sys.argv) != 2 or sys.argv[1] not in directories:
        sys.exit(__doc__)
    print(directories[sys.argv[1]])
