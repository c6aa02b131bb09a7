"""Starts a worker process.

A worker reads its whole configuration as one line from standard input, because other processes can
see arguments and environment variables. The pipe then stays open, and the worker exits when it
closes, so no worker outlives its host.
"""

from __future__ import annotations

import asyncio
import base64
import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import IO, Any

from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.processes import clean_environment
from conveyor_sdk.process.redaction import url_passwords
from conveyor_sdk.wire.connectors_pb2 import ConfigureRequest, ConnectorStage

COMMAND = (sys.executable, "-P", "-m", "conveyor_connectors.host.worker")
"""`-P` keeps the working directory, which connectors may write to, off the module search path."""
DRAIN_S = 18.0
"""How long a stopping worker waits for calls in flight."""
STOP_S = 23.0
"""How long a worker may take to exit after SIGTERM, before it is killed."""
_LINE_BYTES_MAX = 1 << 20


@dataclass(frozen=True, slots=True)
class WorkerSpec:
    """Everything that a worker needs to know.

    Attributes:
        stages: The stages to run, with their secrets.
        policy: The host's policy.
        state: A directory or a PostgreSQL URL.
        socket: The path to listen on. If empty, the worker checks its only stage and exits.
        token: The local token that callers must present, if any.
        connectors: Entry points to use instead of the installed ones, as `NAME.KIND=MODULE:CLASS`.
    """

    stages: tuple[ConnectorStage, ...] = field(repr=False)
    policy: Policy
    state: str = field(repr=False)
    socket: str = ""
    token: str = field(default="", repr=False)
    connectors: tuple[str, ...] = ()

    @property
    def secrets(self) -> list[str]:
        """The values that no message may contain."""
        referenced = [secret for stage in self.stages for secret in stage.secrets]
        return [*referenced, *url_passwords(self.state), self.token]

    def line(self) -> bytes:
        """Return the line to write to the worker's standard input."""
        stages = ConfigureRequest(stages=self.stages).SerializeToString()
        fields = {
            "stages": base64.b64encode(stages).decode(),
            "policy": self.policy.model_dump(mode="json", by_alias=True),
            "state": self.state,
            "socket": self.socket,
            "token": self.token,
            "connectors": self.connectors,
        }
        return json.dumps(fields).encode() + b"\n"

    @classmethod
    def from_line(cls, line: bytes) -> WorkerSpec:
        """Parse the result of `line`."""
        fields = json.loads(line)
        return cls(
            stages=tuple(ConfigureRequest.FromString(base64.b64decode(fields["stages"])).stages),
            policy=Policy.model_validate(fields["policy"]),
            state=fields["state"],
            socket=fields["socket"],
            token=fields["token"],
            connectors=tuple(fields["connectors"]),
        )


async def start_worker(
    spec: WorkerSpec,
    *,
    spare: asyncio.subprocess.Process | None = None,
    stdout: int | IO[Any] | None = None,
    stderr: int | IO[Any] | None = asyncio.subprocess.PIPE,
) -> asyncio.subprocess.Process:
    """Start a worker, or configure the result of `start_spare` if that is still running.

    Raises:
        OSError: The process cannot be started.
    """
    process = spare
    if process is None or process.returncode is not None:
        process = await _spawn(spec.policy, (), stdout, stderr)
    assert process.stdin is not None
    process.stdin.write(spec.line())
    return process


async def start_spare(policy: Policy, connectors: Sequence[str]) -> asyncio.subprocess.Process:
    """Start a worker that preloads the named connectors until it is configured."""
    return await _spawn(policy, connectors, None, asyncio.subprocess.PIPE)


async def _spawn(
    policy: Policy,
    arguments: Sequence[str],
    stdout: int | IO[Any] | None,
    stderr: int | IO[Any] | None,
) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        *COMMAND,
        *arguments,
        stdin=asyncio.subprocess.PIPE,
        stdout=stdout,
        stderr=stderr,
        env=clean_environment(policy),
        start_new_session=True,  # Keeps the terminal's signals from the worker.
        limit=_LINE_BYTES_MAX,
    )
