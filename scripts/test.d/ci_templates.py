#!/usr/bin/env python3
"""Runs the shell steps of the templates in configs/ci, first without their cache and then with it.

Checks that each template names this release and the required toolchains. Nothing is compiled: in
place of `cargo install`, a script copies $ZKD and $ZKLAB. Needs PyYAML, kazoo and pytest.
"""

import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]
TAG = f"v{PACKAGE['version']}"
RUST_VERSION = PACKAGE["rust-version"]
PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()
TIMEOUT_S = 300
CACHE_MISS = "steps.cache.outputs.cache-hit != 'true'"

PROJECT_FILES = {
    "requirements.txt": "kazoo\n",
    "scenarios/failover.toml": """
lab = { nodes = 3, tick = "200ms" }
duration = "2s"
step = [{ at = "500ms", do = "kill leader", restart_after = "500ms" }]
""",
    "test_application.py": """
import os
from kazoo.client import KazooClient

def test_write():
    client = KazooClient(os.environ["ZK_HOSTS"], command_retry={"max_tries": -1, "max_delay": 1})
    client.start(timeout=90)
    client.retry(client.ensure_path, "/application")
    client.stop()
""",
}

# Both scripts fail for another version. The cargo script also fails if it runs a second time.
MOCK_PROGRAMS = {
    "rustup": f"""
[ "$1 $2 $3" = "toolchain install {RUST_VERSION}" ] || {{ echo "expected Rust {RUST_VERSION}"; exit 1; }}
""",
    "cargo": f"""
[ "$1" != +{RUST_VERSION} ] || shift
[[ $* == "install --locked --git "*" --tag {TAG} --root "*" zkd zklab" ]] ||
    {{ echo "expected Rust {RUST_VERSION} and the tag {TAG}: cargo $*"; exit 1; }}
mkdir ~/zkd-build
while [ "$1" != --root ]; do shift; done
install -D -t "$2/bin" "$ZKD" "$ZKLAB"
""",
}

type Template = dict[str, Any]
type Variables = dict[str, str]


def run_script(script: str, project: Path, variables: Variables) -> None:
    print(f"$ {script.strip()}", flush=True)
    subprocess.run(["bash", "-ec", script], cwd=project, env=variables, check=True, timeout=TIMEOUT_S)


def run_github(template: Template, project: Path, variables: Variables) -> None:
    """Runs the shell steps of a workflow. The cache is what an earlier job has left in $HOME."""
    (job,) = template["jobs"].values()
    steps = {step.get("uses", "").partition("@")[0]: step for step in job["steps"]}
    if python := steps.get("actions/setup-python"):
        assert python["with"]["python-version"] == PYTHON_VERSION, f"Python is not {PYTHON_VERSION}"

    cache = steps["actions/cache/restore"]["with"]["path"]
    is_cached = Path(cache.replace("~", variables["HOME"])).exists()
    summary = project / "summary.md"
    added_path = project / "path"
    summary.write_text("")
    added_path.write_text("")
    files = {"GITHUB_STEP_SUMMARY": str(summary), "GITHUB_PATH": str(added_path)}

    for step in job["steps"]:
        if "run" not in step or (is_cached and step.get("if") == CACHE_MISS):
            continue
        path = ":".join([*added_path.read_text().splitlines(), variables["PATH"]])
        run_script(step["run"], project, template["env"] | variables | files | {"PATH": path})

    assert summary.read_text(), "the job summary is empty"


def run_gitlab(template: Template, project: Path, variables: Variables) -> None:
    """Runs the scripts of a job. The cache is what an earlier job has left in the project."""
    (job,) = template.values()
    assert job["image"].startswith(f"rust:{RUST_VERSION}-"), f"Rust is not {RUST_VERSION}"

    for script in job["script"] + job["after_script"]:
        run_script(script, project, job["variables"] | variables)

    for path in [*job["cache"]["paths"], job["artifacts"]["reports"]["junit"]]:
        assert (project / path).exists(), f"the job did not create {path}"


def create_project(project: Path) -> None:
    for name, text in PROJECT_FILES.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)


def check_template(file: Path, home: Path) -> None:
    project = home / "project"
    create_project(project)
    for name, script in MOCK_PROGRAMS.items():
        (home / name).write_text(f"#!/bin/bash\nset -e\n{script}\n")
        (home / name).chmod(0o755)

    path = f"{home}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    programs = {name: os.path.abspath(os.environ[name]) for name in ("ZKD", "ZKLAB")}
    variables = programs | {"HOME": str(home), "PATH": path, "ZKLAB_RUNTIME_DIR": str(home / "labs"), "PIP_NO_INDEX": "1"}
    template = yaml.safe_load(file.read_text())
    run_job = run_github if "jobs" in template else run_gitlab

    for attempt in ("without", "with"):
        print(f"== {file.name}, {attempt} the cache", flush=True)
        run_job(template, project, variables)
        assert any(project.glob("runs/**/report.html")), "the job kept no report"
        (project / "runs").rename(home / f"runs-{attempt}")


def main() -> None:
    for file in sorted((ROOT / "configs/ci").glob("*.yml")):
        with tempfile.TemporaryDirectory() as home:
            check_template(file, Path(home))


if __name__ == "__main__":
    main()
