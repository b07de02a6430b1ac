#!/usr/bin/env python3
"""Installs the named prerequisites of the tests, if they are missing and this host allows it.

Prints what it will install first. A Debian package that would start a service, or that conflicts
with zkd's package, is only unpacked into target/tools. Jars and Python packages come from Maven
Central and PyPI, and Rust tools from conda-forge or crates.io. Exits with 1 if anything is still
missing.
"""

import argparse
import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

import downloads

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools"
# In CI, a missing prerequisite is a failure.
IS_CI = os.environ.get("CI") == "true"
# scripts/test sets this variable after its own attempt, so that no step repeats a failed installation.
CHECK_ONLY_VARIABLE = "ZKD_TESTS_INSTALL_NOTHING"
# Where the tests look for programs. An ordinary user's PATH can lack /usr/sbin.
SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin:{TOOLS}/usr/bin:{TOOLS}/usr/sbin"


@dataclass(frozen=True)
class Prerequisite:
    """Something that a test needs, and the Debian packages that provide it."""

    description: str
    is_present: Callable[[], bool]
    installed: tuple[str, ...] = ()
    unpacked: tuple[str, ...] = ()
    # For a name of downloads.py, the prerequisites of the download.
    download_needs: tuple[str, ...] = ()

    def __str__(self) -> str:
        packages = " ".join(self.installed + self.unpacked)
        return self.description + (f" (Debian: {packages})" if packages else "")


def programs(*names: str) -> Callable[[], bool]:
    return lambda: all(shutil.which(name, path=SEARCH_PATH) for name in names)


def succeeds(command: str) -> Callable[[], bool]:
    quiet, variables = subprocess.DEVNULL, {**os.environ, "PATH": SEARCH_PATH}
    return lambda: not subprocess.call(command, shell=True, env=variables, stdout=quiet, stderr=quiet)


def downloaded(name: str, description: str, *needs: str) -> Prerequisite:
    return Prerequisite(description, downloads.completion_path(name).exists, download_needs=needs)


def tool(name: str) -> Prerequisite:
    description = f"{name} from conda-forge or crates.io"
    return Prerequisite(description, lambda: bool(downloads.find_tool(name)), download_needs=("compiler",))


def program(name: str, package: str | None = None) -> Prerequisite:
    return Prerequisite(name, programs(name), (package or name,))


PREREQUISITES = {
    "compiler": Prerequisite(
        "a C compiler and the OpenSSL 3 headers",
        succeeds('command -v cc && { [ "$OPENSSL_DIR" ] || pkg-config --atleast-version=3 openssl; }'),
        ("gcc", "libc6-dev", "libssl-dev", "pkg-config"),
    ),
    "rustfmt": Prerequisite("rustfmt (rustup component add rustfmt)", succeeds("cargo fmt --version")),
    "clippy": Prerequisite("Clippy (rustup component add clippy)", succeeds("cargo clippy -V")),
    "git": program("git"),
    "curl": program("curl"),
    "chromium": Prerequisite("Chromium", programs(os.environ.get("CHROMIUM", "chromium")), ("chromium",)),
    "ip": program("ip", "iproute2"),
    "openssl": program("openssl"),
    "strace": program("strace"),
    "valgrind": program("valgrind"),
    "maven": Prerequisite("Maven", programs("mvn"), ("maven",)),
    "java": program("java", "default-jre-headless"),
    "java-17": Prerequisite(
        "Java 17 or later", succeeds("[ $(java --version | grep -o '[0-9]*' | head -n 1) -ge 17 ]")
    ),
    "jdk": Prerequisite("a JDK", programs("java", "javac"), ("default-jdk-headless",)),
    "venv": Prerequisite("Python's venv", succeeds("python3 -c 'import ensurepip'"), ("python3-venv",)),
    "python-headers": Prerequisite(
        "Python's headers",
        succeeds("test -e $(python3 -c 'import sysconfig as s; print(s.get_path(\"include\"))')/Python.h"),
        ("python3-dev",),
    ),
    "zookeeper-scripts": Prerequisite(
        "Apache's zkServer.sh", (TOOLS / "usr/share/zookeeper/bin").exists, unpacked=("zookeeper",)
    ),
    **{
        name: downloaded(name, f"the jars of ZooKeeper {version} from Maven Central", "maven")
        for name, version in downloads.ZOOKEEPER_VERSIONS.items()
    },
    **{name: tool(name) for name in downloads.TOOL_VERSIONS},
    "python-packages": downloaded("python-packages", "the packages from PyPI", "venv"),
    "python-kerberos": downloaded(
        "python-kerberos", "kerberos from PyPI", "venv", "compiler", "python-headers", "kerberos"
    ),
    "kerberos": Prerequisite(
        "Kerberos's tools, libraries and headers",
        succeeds("command -v kinit && command -v krb5-config && ldconfig -p | grep libverto"),
        ("krb5-user", "libkrb5-dev", "libverto1", "libverto-libev1"),
    ),
    "kdc": Prerequisite(
        "a Kerberos KDC",
        programs("krb5kdc", "kadmin.local"),
        unpacked=("krb5-kdc", "krb5-admin-server"),
    ),
    "logrotate": Prerequisite("logrotate", succeeds("logrotate --version"), ("libpopt0",), ("logrotate",)),
    # Debian 13 has a package for promtool alone.
    "promtool": Prerequisite("promtool", programs("promtool"), unpacked=("promtool|prometheus",)),
}

# The prerequisites of scripts that also run on their own.
GROUPS = {
    "interop": "python-packages jdk apache apache-admin apache-3.10 clients kerberos kdc python-kerberos strace openssl "
    "zookeeper-scripts logrotate",
    "examples": "python-packages jdk clients",
    "configs": "jdk apache-admin ip openssl",
}


def missing_names(names: Iterable[str]) -> list[str]:
    """Returns the prerequisites that this host lacks, and what it lacks to download them."""
    found = []
    for name in dict.fromkeys(one for group in names for one in GROUPS.get(group, group).split()):
        if not PREREQUISITES[name].is_present():
            found += [*missing_names(PREREQUISITES[name].download_needs), name]
    return list(dict.fromkeys(found))


def missing(names: Iterable[str]) -> list[Prerequisite]:
    return [PREREQUISITES[name] for name in missing_names(names)]


class MissingError(SystemExit):
    """A missing prerequisite. Ends a script with its message, and passes a test's `except Exception`."""


@functools.lru_cache
def require(*names: str) -> None:
    """Raises `MissingError` unless this host has the prerequisites."""
    if lacking := missing(names):
        raise MissingError(f"needs {'; '.join(map(str, lacking))}")


@dataclass(frozen=True)
class Plan:
    """The Debian packages to install in the system, those to unpack, and the downloads."""

    installed: list[str]
    unpacked: list[str]
    downloaded: list[str]

    def print(self) -> None:
        if self.installed:
            print(f"installing with apt-get: {' '.join(self.installed)}", flush=True)
        if self.unpacked:
            print(f"unpacking into {TOOLS}: {' '.join(self.unpacked)}", flush=True)
        if self.downloaded:
            print(f"downloading into {downloads.CACHE.parent}: {' '.join(self.downloaded)}", flush=True)


def plan(names: Iterable[str], is_privileged: bool) -> Plan:
    """Returns what this user can do about the missing prerequisites."""
    lacking = missing_names(names)
    wanted = [PREREQUISITES[name] for name in lacking] if shutil.which("apt-get") else []
    possible = [one for one in wanted if is_privileged or not one.installed]
    return Plan(
        [package for one in possible for package in one.installed],
        [package for one in possible for package in one.unpacked],
        [name for name in lacking if PREREQUISITES[name].download_needs],
    )


def may_use_sudo() -> bool:
    return os.geteuid() == 0 or shutil.which("sudo") is not None


def become_privileged() -> bool:
    """Returns true if commands can run as root. On a terminal, sudo may ask for a password."""
    if os.geteuid() == 0:
        return True
    if not may_use_sudo():
        return False
    return succeeds("sudo -n true")() or (sys.stdin.isatty() and subprocess.call(["sudo", "-v"]) == 0)


def unpack(packages: list[str]) -> None:
    """Downloads packages and unpacks them into `TOOLS`. This needs no root."""
    with tempfile.TemporaryDirectory() as directory:

        def download(apt: list[str], alternatives: str) -> bool:
            commands = ([*apt, "download", name] for name in alternatives.split("|"))
            return any(subprocess.call(command, cwd=directory) == 0 for command in commands)

        apt = ["apt-get", "-qq"]
        if failed := [package for package in packages if not download(apt, package)]:
            # The system's package lists are missing or outdated, and only root may update them.
            Path(directory, "lists/partial").mkdir(parents=True)
            apt += [f"-oDir::State::lists={directory}/lists", f"-oDir::Cache={directory}"]
            subprocess.call([*apt, "update"])
            for package in failed:
                download(apt, package)
        TOOLS.mkdir(parents=True, exist_ok=True)
        for archive in Path(directory).glob("*.deb"):
            subprocess.call(["dpkg-deb", "--extract", str(archive), str(TOOLS)])


def install(todo: Plan) -> None:
    todo.print()
    if todo.installed and become_privileged():
        subprocess.call([str(ROOT / "scripts/build-deps"), *todo.installed])
    if todo.unpacked:
        unpack(todo.unpacked)
    for name in todo.downloaded:
        if not missing(PREREQUISITES[name].download_needs):
            downloads.download(name)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="+", metavar="NAME", choices=[*PREREQUISITES, *GROUPS])
    parser.add_argument("--without-root", action="store_true", help="only unpack packages")
    args = parser.parse_args()
    if CHECK_ONLY_VARIABLE not in os.environ:
        install(plan(args.names, may_use_sudo() and not args.without_root))
    lacking = missing(args.names)
    for one in lacking:
        print(f"missing: {one}", file=sys.stderr)
    return 1 if lacking else 0


if __name__ == "__main__":
    sys.exit(main())
