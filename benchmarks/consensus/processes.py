"""Raft nodes in separate processes, controlled by JSON lines on standard input.

A node is started as `python benchmarks/raft.py --serve KIND --number N --addresses A,B,C --folder
F` and first prints `{"ready": N}`. It responds to each command line with one line. Unsolicited
lines have the key `event`.
"""

from __future__ import annotations

import json
import queue
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from chain.earlier import ROOT, Earlier

SCRIPT = Path(__file__).resolve().parents[1] / "raft.py"
TODAY = (sys.executable, str(SCRIPT))
ANSWER_SECONDS = 900.0


def say(answer: dict[str, Any]) -> None:
    """Write one JSON line to the parent process."""
    print(json.dumps(answer), flush=True)


def free_ports(count: int) -> list[int]:
    """Return free loopback ports."""
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


class NodeProcess:
    """One node process. Its unsolicited lines are queued in `events`.

    `program` is the interpreter and script to run.
    """

    def __init__(
        self,
        kind: str,
        number: int,
        addresses: str,
        folder: Path,
        program: Sequence[str] = TODAY,
    ) -> None:
        self.number = number
        self.events: queue.Queue[dict[str, Any]] = queue.Queue()
        self._answers: queue.Queue[dict[str, Any] | None] = queue.Queue()
        self.process = subprocess.Popen(
            [
                *(*program, "--serve", kind, "--number", str(number)),
                *("--addresses", addresses, "--folder", str(folder)),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=(folder / f"{number}.log").open("a"),
            text=True,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def ask(self, *command: Any) -> dict[str, Any]:
        """Send a command and return the response."""
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(command) + "\n")
        self.process.stdin.flush()
        return self.answer()

    def answer(self) -> dict[str, Any]:
        """Return the next response."""
        answer = self._answers.get(timeout=ANSWER_SECONDS)
        if answer is None:
            raise RuntimeError(f"node {self.number} has exited; see its log")
        return answer

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        self.process.terminate()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.kill()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            said = json.loads(line)
            (self.events if "event" in said else self._answers).put(said)
        self._answers.put(None)


class Cluster:
    """Node processes in a temporary directory. `before` selects an earlier commit's code."""

    def __init__(self, kind: str, nodes: int = 3, before: Earlier | None = None) -> None:
        self.kind = kind
        self._program: Sequence[str] = TODAY
        if before is not None:
            script = before.folder / SCRIPT.relative_to(ROOT)
            self._program = (before.program("python"), str(script))
        self.folder = Path(tempfile.mkdtemp(prefix="raft-bench-"))
        self.addresses = ",".join(f"127.0.0.1:{port}" for port in free_ports(nodes))
        self.nodes = {number: self._start(number) for number in range(1, nodes + 1)}
        for node in self.nodes.values():
            node.answer()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *raised: object) -> None:
        self.close()

    def leader(self, seconds: float = 30.0) -> NodeProcess:
        """Wait for a leader and return it."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            for node in self.nodes.values():
                if node.process.poll() is None and node.ask("leads")["leads"]:
                    return node
            time.sleep(0.1)
        raise RuntimeError("no leader was elected")

    def restart(self, number: int) -> NodeProcess:
        """Restart a node and wait until it is ready."""
        node = self.nodes[number] = self._start(number)
        node.answer()
        return node

    def close(self) -> None:
        """Stop all nodes and delete their directory."""
        for node in self.nodes.values():
            if node.process.poll() is None:
                node.stop()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _start(self, number: int) -> NodeProcess:
        return NodeProcess(self.kind, number, self.addresses, self.folder, self._program)
