"""Drives headless Chromium through its DevTools pipe. $CHROMIUM names another program."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

TIMEOUT_S = 120
FLAGS = (
    "--headless --hide-scrollbars --disable-gpu --disable-quic --no-first-run --disable-background-networking "
    "--disable-component-update --disable-sync --disable-dev-shm-usage --remote-debugging-pipe"
)


class PageError(Exception):
    """An exception or a console message of the page, or a failed command."""


class Browser:
    """One tab. Every call raises `PageError` if the page has logged a warning or an error."""

    def __init__(self, pipe: socket.socket) -> None:
        self.pipe, self.received, self.last_id = pipe, b"", 0
        self.is_loaded = False
        self.session: dict[str, str] = {}
        tab = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **tab)
        for domain in ("Page", "Runtime", "Log"):
            self.call(f"{domain}.enable")

    def receive(self) -> Any:
        while b"\0" not in self.received:
            if not (chunk := self.pipe.recv(1 << 20)):
                raise ConnectionError("Chromium has exited")
            self.received += chunk
        text, _, self.received = self.received.partition(b"\0")
        message = json.loads(text)
        event, details = message.get("method"), message.get("params", {})
        self.is_loaded |= event == "Page.loadEventFired"
        level = details.get("entry", {}).get("level", details.get("type"))
        has_failed = "error" in message or "exceptionDetails" in message.get("result", details)
        if has_failed or level in ("error", "warning"):
            raise PageError(message)
        return message

    def call(self, method: str, **params: Any) -> Any:
        self.last_id += 1
        request = {"id": self.last_id, "method": method, "params": params, **self.session}
        self.pipe.sendall(json.dumps(request).encode() + b"\0")
        while (message := self.receive()).get("id") != self.last_id:
            pass
        return message["result"]

    def open(self, file: Path, width: int = 1280, **preferences: str) -> None:
        """Loads a page. `preferences` are media features, such as `color_scheme="dark"`."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        features = [{"name": "prefers-" + name.replace("_", "-"), "value": value} for name, value in preferences.items()]
        self.call("Emulation.setEmulatedMedia", features=features)
        self.is_loaded = False
        self.call("Page.navigate", url=file.resolve().as_uri())
        while not self.is_loaded:
            self.receive()

    def evaluate(self, script: str) -> Any:
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        return result["result"].get("value")

    def press(self, key: str) -> None:
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=key)


@contextlib.contextmanager
def start_browser() -> Iterator[Browser]:
    program = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    if not program:
        sys.exit("error: chromium is not on the PATH; install it, or set CHROMIUM")
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT_S)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile, tempfile.TemporaryFile() as log:
        # Chromium does not start as root with its sandbox.
        flags = [*FLAGS.split(), f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        # It reads commands from descriptor 3, responds on descriptor 4, and exits when they close.
        command = ["sh", "-c", 'exec "$@" 3<&0 4<&0 </dev/null', "sh", program, *flags]
        process = subprocess.Popen(command, stdin=theirs.fileno(), stdout=log, stderr=log)
        theirs.close()
        try:
            yield Browser(ours)
        except (ConnectionError, TimeoutError):
            log.seek(0)
            sys.stderr.buffer.write(log.read())
            process.kill()
            raise
        finally:
            ours.close()
            process.wait(TIMEOUT_S)
