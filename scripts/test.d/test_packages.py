"""Tests the license notices and the wheel's tags."""

import platform
import runpy
import subprocess
import sys
import tempfile
import unittest
import zipfile
from pathlib import Path

from prerequisites import ROOT

NOTICES = runpy.run_path(str(ROOT / "scripts/package.d/notices.py"))


class PackageTest(unittest.TestCase):
    def directory(self, files):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for path, text in files.items():
            (root / path).parent.mkdir(exist_ok=True)
            (root / path).write_text(text)
        return root

    def crate(self, name, expression, files):
        manifest = self.directory(files) / "Cargo.toml"
        return {"name": name, "version": "1", "license": expression, "repository": None, "manifest_path": manifest}

    def test_each_text_appears_once_with_its_crates(self):
        first = self.crate("a", "MIT", {"LICENSE-MIT": "shared", "c/NOTICE": "bundled", "lib.rs": "fn"})
        text = NOTICES["render"]([first, self.crate("b", "MIT", {"COPYING": "shared"})])
        self.assertEqual(
            text.split(NOTICES["SEPARATOR"])[1:],
            ["a 1: LICENSE-MIT\nb 1: COPYING\n\nshared", "a 1: c/NOTICE\n\nbundled\n"],
        )

    def test_only_the_apache_license_needs_no_file(self):
        for expression in ("Apache-2.0", "MIT/Apache-2.0", "Apache-2.0 OR ISC OR MIT"):
            self.assertIn("Apache License", NOTICES["render"]([self.crate("a", expression, {})]))
        for expression in ("MIT", "Apache-2.0 AND ISC", "(MIT OR Apache-2.0 OR Zlib) AND ISC", None):
            with self.assertRaisesRegex(SystemExit, "has no file with its license"):
                NOTICES["render"]([self.crate("a", expression, {})])

    def test_only_a_static_wheel_is_portable(self):
        for linkage, systems in [("dynamic", "linux"), ("static", "manylinux2014 manylinux_2_17 musllinux_1_1")]:
            release = self.directory({"bin/zkd": "", "bin/zklab": "", "licenses/crates.txt": "notice"})
            subprocess.run([sys.executable, ROOT / "scripts/package.d/wheel.py", release, release, linkage], check=True)
            (path,) = release.glob("*.whl")
            name, _, platforms = path.stem.partition("-py3-none-")
            self.assertEqual(platforms.split("."), [f"{one}_{platform.machine()}" for one in systems.split()])
            with zipfile.ZipFile(path) as wheel:
                tags = wheel.read(f"{name}.dist-info/WHEEL").decode().split("Tag: py3-none-")[1:]
                self.assertEqual(".".join(map(str.strip, tags)), platforms)
                self.assertEqual(wheel.read(f"{name}.dist-info/licenses/crates.txt"), b"notice")
