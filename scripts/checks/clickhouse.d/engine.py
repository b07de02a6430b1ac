"""An embedded ClickHouse in a child process, which takes one JSON string of SQL per line."""

import json
import subprocess
import sys
from pathlib import Path

CONFIG = """<clickhouse>
    <logger><level>trace</level><log>{directory}/clickhouse.log</log><console>0</console></logger>
    <zookeeper>
        {nodes}
        <session_timeout_ms>30000</session_timeout_ms>
        <!-- Embedded instances have the same id, and would invalidate each other's sessions. -->
        <sessions_path>/sessions/{directory.name}</sessions_path>
        <zookeeper_load_balancing>in_order</zookeeper_load_balancing>
    </zookeeper>
    <keeper_map_path_prefix>/maps</keeper_map_path_prefix>
    <allow_experimental_transactions>1</allow_experimental_transactions>
</clickhouse>
"""


class QueryError(Exception):
    """ClickHouse rejected a statement."""


class ClickHouse:
    def __init__(self, directory: Path, hosts: list[str], port: int) -> None:
        directory.mkdir()
        nodes = "".join(f"<node><host>{host}</host><port>{port}</port></node>" for host in hosts)
        (directory / "config.xml").write_text(CONFIG.format(directory=directory, nodes=nodes))
        command = [sys.executable, __file__, f"{directory}/data?config-file={directory}/config.xml"]
        with (directory / "stderr.log").open("w") as stderr:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True)

    def query(self, sql: str) -> str:
        """Runs a statement and returns its result as CSV."""
        assert self.process.stdin and self.process.stdout
        print(json.dumps(sql), file=self.process.stdin, flush=True)
        response = json.loads(self.process.stdout.readline() or '{"error": "ClickHouse has exited"}')
        if "error" in response:
            raise QueryError(response["error"])
        return str(response["result"])

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def serve(connection_string: str) -> None:
    from chdb.session import Session

    session = Session(connection_string)
    for line in sys.stdin:
        try:
            response = {"result": str(session.query(json.loads(line), "CSV") or "").strip()}
        except RuntimeError as error:
            response = {"error": str(error)}
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    serve(sys.argv[1])
