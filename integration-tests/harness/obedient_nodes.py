"""Raft nodes in separate processes, controlled by JSON lines."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from conveyor_cli.processes import free_ports

SERVE = Path(__file__).parents[2] / "packages/conveyor-raft/tests/processes/serve.py"
PATIENCE_SECONDS = 60.0


def free_addresses(count: int) -> list[str]:
    """Return free loopback addresses."""
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


@dataclass
class Processes:
    """Node processes that read JSON commands from standard input."""

    folder: Path
    addresses: list[str]
    running: dict[int, subprocess.Popen[str]] = field(default_factory=dict)

    def start(self, node_id: int, *, peers: list[str] | None = None) -> None:
        self.running[node_id] = subprocess.Popen(
            [
                sys.executable,
                str(SERVE),
                str(node_id),
                str(self.folder),
                ",".join(self.addresses),
                *([] if peers is None else [",".join(peers)]),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        )
        assert json.loads(self.running[node_id].stdout.readline())["ready"] == node_id

    def ask(self, node_id: int, **command: Any) -> dict[str, Any]:
        process = self.running[node_id]
        process.stdin.write(json.dumps(command) + "\n")
        answer = process.stdout.readline()
        return json.loads(answer)

    def put(self, key: str) -> None:
        """Put a key through the current leader."""
        end = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < end:
            for node_id in list(self.running):
                if self.ask(node_id, put=key)["ok"]:
                    return
            time.sleep(0.05)
        raise AssertionError("nobody took the command")

    def keys(self, node_id: int) -> list[str]:
        return self.ask(node_id, keys=1)["keys"]

    def stop(self, *node_ids: int) -> None:
        for node_id in node_ids or list(self.running):
            process = self.running.pop(node_id)
            process.stdin.close()
            process.wait(PATIENCE_SECONDS)
            process.stdout.close()

    @property
    def endpoints(self) -> str:
        return ",".join(self.addresses)
