"""Builds the wheel with the pytest plugin and both programs: wheel.py RELEASE OUT static|dynamic.

RELEASE has the layout of the release archive. zklab/python's build backend cannot tag a wheel for a
platform, so this script writes the format of PEP 427 itself.
"""

import base64
import hashlib
import platform
import stat
import sys
import tomllib
import zipfile
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2] / "zklab/python"
# The platform tags for each linkage. Dynamic programs need the build host's glibc and OpenSSL, so
# they get the tag that promises nothing, which PyPI rejects.
SYSTEMS = {"static": ["manylinux2014", "manylinux_2_17", "musllinux_1_1"], "dynamic": ["linux"]}


def text(lines: list[str]) -> bytes:
    return "".join(line + "\n" for line in lines).encode()


def record(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(content)}"


def main() -> None:
    release, out = map(Path, sys.argv[1:3])
    platforms = [f"{system}_{platform.machine()}" for system in SYSTEMS[sys.argv[3]]]
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    name, tag = f"pytest_zklab-{project['version']}", "py3-none-" + ".".join(platforms)
    info, scripts = f"{name}.dist-info", f"{name}.data/scripts"
    files = {}
    for directory, paths in {
        "pytest_zklab": filter(Path.is_file, (PROJECT / "src/pytest_zklab").iterdir()),
        scripts: [release / "bin/zkd", release / "bin/zklab"],
        f"{info}/licenses": [PROJECT / "../../LICENSE", *release.glob("licenses/*")],
    }.items():
        files.update({f"{directory}/{path.name}": path.read_bytes() for path in sorted(paths)})
    files[f"{info}/METADATA"] = text(
        [
            "Metadata-Version: 2.4",
            f"Name: {project['name']}",
            f"Version: {project['version']}",
            f"Summary: {project['description']}",
            f"License-Expression: {project['license']}",
            f"Requires-Python: {project['requires-python']}",
            *(f"Requires-Dist: {one}" for one in project["dependencies"]),
            *(f"Classifier: {one}" for one in project["classifiers"]),
            *(f"Project-URL: {label}, {url}" for label, url in project.get("urls", {}).items()),
            f"Description-Content-Type: {project['readme']['content-type']}",
            "",
            project["readme"]["text"],
        ]
    )
    tags = [f"Tag: py3-none-{one}" for one in platforms]
    files[f"{info}/WHEEL"] = text(["Wheel-Version: 1.0", "Generator: zkd", "Root-Is-Purelib: false", *tags])
    plugins = project["entry-points"]["pytest11"].items()
    files[f"{info}/entry_points.txt"] = text(["[pytest11]", *map(" = ".join, plugins)])
    files[f"{info}/RECORD"] = text([*(record(*one) for one in files.items()), f"{info}/RECORD,,"])
    with zipfile.ZipFile(out / f"{name}-{tag}.whl", "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path.startswith(scripts) else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


main()
