"""`Place`, which stands for one input or destination in the system under test."""

from __future__ import annotations

import secrets
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from conveyor_connectors.testing.relay import Relay


class Place:
    """One input or destination, such as a table, a topic or a directory. A scenario has its own.

    Attributes:
        name: A unique name of lower-case letters, digits and `_`, for the table or topic.
        stage: The ID of the stage that uses this place.
        directory: An empty directory that the policy allows.
        stdout: The file that receives the standard output of a worker process.
        resources: Closed after the scenario. Register whatever resets the system here.
        data: Free for the test's own use.
        config: What `create` returned.
        relays: The relays that `relay` has started.
    """

    def __init__(self, parent: Path, stdout: Path, resources: ExitStack, timeout: float) -> None:
        self.name = f"conformance_{secrets.token_hex(6)}"
        self.stage = self.name.replace("_", "-")
        self.directory = parent / self.name
        self.directory.mkdir()
        self.stdout = stdout
        self.resources = resources
        self.data: Any = None
        self.config: dict[str, Any] = {}
        self.relays: list[Relay] = []
        self._timeout = timeout

    def relay(self, host: str, port: int) -> int:
        """Start a relay to a server, and return its port on 127.0.0.1, for use in the config.

        The scenarios cause outages by breaking the relay's connections.
        """
        relay = Relay(host, port, self._timeout)
        self.resources.callback(relay.close)
        self.relays.append(relay)
        return relay.port
