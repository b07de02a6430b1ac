"""Checks that `zklab bench` gives Apache ZooKeeper a fair warm-up, and does not disturb it."""

import json
import os
import re
import subprocess
import time

import servers
from harness import same, test
from wire import eventually, four_letter

# Longer than the interval at which other labs poll a healthy server.
OBSERVATION_S = 7


@test("lab")
def test_benchmark_warms_apache_up_at_full_load_without_polling(t):
    servers.require("java", "apache")
    zklab = os.path.join(os.path.dirname(t.run.zkd), "zklab")
    server = f"--server=apache:{servers.downloads.release_dir('apache')}"
    bench = subprocess.Popen([zklab, "bench", "read", "--nodes=1", "--clients=1", "--rate=1", server])

    def output_of(*words):
        command = [zklab, "-L", f"bench-{bench.pid}-0", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout

    def has_exceeded_the_rate():
        received = re.search(r"Received: (\d+)", four_letter(host, "stat", int(port)))
        return received and int(received[1]) > 3000

    try:
        nodes = eventually("a lab", lambda: json.loads(output_of("--json", "status")).get("nodes"), 60, 0.5)
        host, port = nodes[0]["addr"].split(":")
        eventually("more requests than the setup and the rate explain", has_exceeded_the_rate, 90, 0.5)
        polls = output_of("logs", "n1").count("Processing srvr")
        assert polls, "the server does not log polls"
        time.sleep(OBSERVATION_S)
        same("polls", output_of("logs", "n1").count("Processing srvr"), polls)
    finally:
        bench.terminate()
        bench.wait()
