"""`Sidecar`, which takes the place of a connector host and its sidecar in a test."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self

from conveyor_connectors.connector import Connector, Finding
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.stages import KINDS, prepare
from conveyor_connectors.policy import Policy
from conveyor_connectors.testing.background import Background, wait_until
from conveyor_connectors.testing.configs import Config
from conveyor_connectors.testing.in_process import InProcess, OneConnector
from conveyor_connectors.testing.ingress import Ingress
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.worker_process import WorkerProcess
from conveyor_sdk import Busy
from conveyor_sdk.wire.connectors_pb2 import ConnectorStage

PIPELINE = "default/test"


class Sidecar:
    """A context manager that runs connector stages and talks to them over gRPC.

    ```python
    with Sidecar(tmp_path) as sidecar:
        reader = sidecar.start(GenerateSource, {"count": 5}).open()
        assert len(reader.read(2).rows) == 2
        reader.commit()
    ```

    Args:
        directory: The directory that connectors may use. They may also use loopback, and the
            buckets that their config names.
        state: The host's state directory. Defaults to `.state` in `directory`.
        timeout: How many seconds to wait for anything.

    Attributes:
        state: The host's state directory.
        stdout: The file that receives the standard output of worker processes.
        ingress: Receives the records of push sources.
        reasons: The text of every failure so far.
        commands: The `commands` of the default policy. Initially empty.
    """

    def __init__(self, directory: Path, *, state: Path | None = None, timeout: float = 45) -> None:
        self.state = state or directory / ".state"
        self.ingress = Ingress()
        self.reasons: list[str] = []
        self.commands: dict[str, str] = {}
        self._directory, self._timeout = directory, timeout
        self._numbers = itertools.count()

    def __enter__(self) -> Self:
        self.state.mkdir(parents=True, exist_ok=True)
        with ExitStack() as stack:
            # The path of a test's own directory is too long for a socket.
            self._temporary = Path(stack.enter_context(TemporaryDirectory()))
            self.stdout = self._temporary / "stdout"
            background = self._background = Background(self._timeout)
            stack.callback(background.close)
            background.run(self.ingress.start(), "the ingress to start")
            stack.callback(lambda: background.run(self.ingress.stop(), "the ingress to stop"))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def start(
        self,
        model: type[Connector],
        config: Mapping[str, Any],
        *,
        name: str = "stage",
        process: bool = False,
        policy: Policy | None = None,
    ) -> RunningStage:
        """Start an instance of a stage.

        Args:
            model: The connector.
            config: The stage's config, with secrets in plain text.
            name: The stage's ID. Instances with the same ID share their stored state.
            process: Whether to start a worker process, instead of using the test's process.
            policy: Replaces the default policy.

        Raises:
            DocumentRefused: The config is invalid.
        """
        spec = self._spec(model, config, name, policy)
        server: InProcess | WorkerProcess
        if process:
            server = WorkerProcess(model, spec, self.stdout)
            self._stack.callback(server.kill)
            wait_until(server.is_listening, "the worker to start", self._timeout)
        else:
            server = InProcess(model, spec, self.ingress.address)
            self._background.run(server.start(), "the connector's build")
        ingress = self.ingress.address
        stage = RunningStage(spec.stages[0], server, self._background, ingress, self.reasons)
        self._stack.callback(stage.stop)
        return stage

    def check(
        self, model: type[Connector], config: Mapping[str, Any], *, policy: Policy | None = None
    ) -> Sequence[Finding]:
        """Return the findings of a connector's `check`. `Busy` becomes one error."""
        spec = self._spec(model, config, "stage", policy)
        connector, stage = prepare(spec.stages[0], spec, OneConnector(model))

        async def check() -> Sequence[Finding]:
            async with stage.resources:
                return await asyncio.to_thread(lambda: list(connector.check(stage)))

        try:
            return self._background.run(check(), "the connector's check")
        except Busy as busy:
            return [Finding(model.connector_type.name, "error", busy.reason)]

    def _spec(
        self, model: type[Connector], given: Mapping[str, Any], name: str, policy: Policy | None
    ) -> WorkerSpec:
        config = Config(model, given)
        stage = ConnectorStage(
            pipeline=PIPELINE,
            stage=name,
            service=name,
            storage_id=name,
            incarnation=1,
            connector=model.connector_type.name,
            kind=KINDS[model.connector_type.kind],
            config=config.flat,
            written_config=config.written,
            secrets=config.secrets.values(),
        )
        buckets = ["/".join(url.split("/")[:3]) for url in config.object_urls]
        policy = policy or Policy(
            connectors=("*",),
            write=(str(self._directory), *buckets),
            connect=("localhost:*",),
            listen=("localhost:*",),
            commands=self.commands,
        )
        socket = self._temporary / f"{next(self._numbers)}.sock"
        return WorkerSpec((stage,), policy, str(self.state), str(socket))
