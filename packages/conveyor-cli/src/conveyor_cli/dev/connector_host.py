"""The connector host of a project, which runs once a manifest names a connector."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from collections.abc import Collection
from pathlib import Path

from conveyor_cli.connectors.dev_policy import policy_file, policy_in
from conveyor_cli.connectors.installed import Installed, install_line, look_up
from conveyor_cli.dev.logs import LogReader
from conveyor_cli.dev.project import near
from conveyor_cli.dev.screen import Screen
from conveyor_cli.errors import shown
from conveyor_cli.processes import LocalCluster, LocalProcess, exit_text
from conveyor_config import ConfigError
from conveyor_config.placeholders import literal
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.policy import Policy

NAME = "connectors"
RECORDS = "connectors-output"
"""The name of the log that receives the records of `stdout` sinks."""
STOP_S = 25.0

_LOG_LINE = re.compile(r"\S+ \S+ (INFO|WARNING|ERROR|CRITICAL) \S+: ")
_COLOURS = {"WARNING": "yellow", "ERROR": "red", "CRITICAL": "red"}


class ConnectorHost:
    """Starts the host, and restarts it when its policy changes.

    Args:
        cluster: Owns the process. Its directory holds the connectors' state.
        project: The project directory, to which all paths are relative.
        sockets: The directory in which the sidecar discovers services.
        policy: The policy file from the command line, if any.
        screen: Receives all output.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        project: Path,
        sockets: Path,
        policy: Path | None,
        screen: Screen,
    ) -> None:
        self._project = project
        self._policy_file = policy
        self._screen = screen
        self._catalog = Catalog()
        self._policy: Policy | None = None
        """The policy of the latest start."""
        self._policy_error = ""
        self._reported: set[tuple[str, str]] = set()
        self._should_run = False
        # The host reads a copy, so that a half-saved file cannot fail its start.
        self._effective = cluster.directory / "connectors-policy.json"
        logs = cluster.directory / "logs"
        self.process = cluster.processes[NAME] = LocalProcess(
            NAME,
            [
                # `-P` keeps the project's files off the module search path.
                *(sys.executable, "-P", "-m", "conveyor_connectors.host"),
                f"--policy={self._effective}",
                f"--sockets={sockets}",
                f"--state={cluster.directory / NAME}",
                "--namespace=default",
            ],
            logs / f"{NAME}.log",
            directory=project,
            output=logs / f"{RECORDS}.log",
        )

    def report_missing_drivers(self, connectors: Collection[tuple[str, str]]) -> bool:
        """Print once how to install the connectors' drivers, and return whether any is missing."""
        new = sorted({*connectors} & {*self._catalog.names()} - self._reported)
        self._reported.update(new)
        lacking: list[Installed] = []
        for name, kind in new:
            if (found := look_up(self._catalog, name, kind)).model and found.problem:
                self._screen.say(NAME, shown(found.problem), "yellow")
                lacking.append(found)
        if line := install_line(lacking):
            self._screen.say(NAME, "run this command, and start the project again:", "yellow")
            self._screen.say(NAME, shown(line))
        return bool(lacking)

    async def follow_policy(self, *, revive: bool = False) -> None:
        """Start the host, or restart it if its policy has changed.

        A policy file that is invalid, or has disappeared, is reported once. The wider default does
        not replace it.

        Args:
            revive: Whether to also start a host that has exited.
        """
        self._policy_file = policy_file(self._project, self._policy_file)
        file = self._policy_file and near(self._policy_file)
        try:
            policy = policy_in(file, self._catalog)
        except ConfigError as error:
            if self._policy_error != str(error):
                self._policy_error = str(error)
                self._screen.say(NAME, shown(str(error)), "red")
                effect = "keeps its policy" if self.process.running else "waits for a valid policy"
                self._screen.say(NAME, f"the connector host {effect}", "yellow")
            return
        self._policy_error = ""
        if policy == self._policy and (self.process.running or not revive):
            return
        await self.stop()
        verb = "started" if self._policy is None else "restarted"
        data = literal(policy.model_dump(mode="json", by_alias=True))
        self._effective.write_text(json.dumps(data, ensure_ascii=False), "utf-8")
        self.process.start()
        self._policy, self._should_run = policy, True
        allowed = "the project directory and the network"
        scope = f"with the policy in {file}" if file else f"with access to {allowed}"
        self._screen.say(NAME, shown(f"{verb}, {scope}"))

    def report_exit(self) -> None:
        """Report an unexpected exit once."""
        if self._should_run and (code := self.process.exit_code) is not None:
            self._should_run = False
            self._screen.say(NAME, f"{exit_text(code)}; it restarts when a manifest changes", "red")

    def say_output(self, logs: LogReader) -> None:
        """Print the new records of `stdout` sinks, and the host's log without its routine lines."""
        for name, line in logs.lines([RECORDS, NAME]):
            if name == RECORDS:
                self._screen.print_record(line)
            elif (found := _LOG_LINE.match(line)) is None:
                self._screen.say(NAME, shown(line.expandtabs()))
            elif found[1] != "INFO":
                self._screen.say(NAME, shown(line[found.end() :].expandtabs()), _COLOURS[found[1]])

    async def stop(self) -> None:
        """Stop the host gracefully."""
        self._should_run = False
        if self.process.running:
            await asyncio.to_thread(self.process.stop, STOP_S)
