#!/usr/bin/env python3
"""Writes the license notices of the Rust code in zkd and zklab: notices.py DIR.

DIR/crates.txt gets the license files of every crate that Cargo links into either program, including
those of code that a crate bundles. DIR/rust-library.html is the toolchain's notice for the standard
library. Compiles nothing, but downloads the crates if necessary.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NOTICE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
SEPARATOR = "\n\n" + "=" * 80 + "\n"

# A package in the output of `cargo metadata`.
Crate = dict[str, Any]


def output_of(command: str) -> str:
    return subprocess.check_output(command.split(), cwd=ROOT, text=True).strip()


def linked_crates() -> list[Crate]:
    # `cargo metadata` alone also lists the crates of tests, build scripts and macros.
    tree = output_of("cargo tree --locked --workspace --edges normal,no-proc-macro --prefix none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    host = output_of("rustc --print host-tuple")
    metadata = json.loads(output_of(f"cargo metadata --locked --format-version 1 --filter-platform {host}"))
    return [one for one in metadata["packages"] if one["source"] and (one["name"], f"v{one['version']}") in linked]


def notices_of(crate: Crate) -> dict[str, str]:
    """Returns the texts of a crate's license files, by their paths in the crate."""
    directory = Path(crate["manifest_path"]).parent
    files = sorted(one for one in directory.rglob("*") if NOTICE_NAME.match(one.name) and one.is_file())
    if files:
        return {str(one.relative_to(directory)): one.read_text("utf-8") for one in files}
    # Unlike the MIT and BSD licenses, this one has the same text for every copyright holder.
    if re.fullmatch(r"([\w.-]+( OR |/))*Apache-2\.0(( OR |/)[\w.-]+)*", crate["license"] or ""):
        return {"used under Apache-2.0": (ROOT / "LICENSE").read_text("utf-8")}
    sys.exit(f"error: {directory} has no file with its license ({crate['license']}); use a version that has one")


def render(crates: list[Crate]) -> str:
    """Returns a list of the crates, and then each distinct text with the crates that it applies to."""
    index = ["zkd and zklab contain code from these crates. Their license texts follow the list.\n"]
    users: dict[str, list[str]] = {}
    for crate in crates:
        name = f"{crate['name']} {crate['version']}"
        index.append(f"{name} ({crate['license']}) {crate['repository'] or ''}".rstrip())
        for path, text in notices_of(crate).items():
            users.setdefault(text.strip("\n"), []).append(f"{name}: {path}")
    sections = [index, *([*names, "", text] for text, names in users.items())]
    return SEPARATOR.join("\n".join(lines) for lines in sections) + "\n"


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    out = Path(sys.argv[1])
    out.mkdir(parents=True, exist_ok=True)
    (out / "crates.txt").write_text(render(linked_crates()), "utf-8")
    library = Path(output_of("rustc --print sysroot"), "share/doc/rust/COPYRIGHT-library.html")
    if library.exists():
        shutil.copyfile(library, out / "rust-library.html")
    else:
        print(f"warning: {library} is missing; build with rustup's toolchain before you publish", file=sys.stderr)


if __name__ == "__main__":
    main()
