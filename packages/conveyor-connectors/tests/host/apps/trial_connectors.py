"""Third-party connectors that misbehave on request, for the tests of the host."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Annotated

from conveyor_connectors import Connector, ConnectorType, Finding, Mark, Secret
from conveyor_sdk import Busy, sink, source


class Careless(Connector):
    """A sink that repeats its password wherever it can."""

    connector_type = ConnectorType("careless", "sink")

    password: Secret
    fault: str = ""

    def build(self, stage):
        password = self.password.get_secret_value()
        os.write(2, f"native driver: password={password}\n".encode())
        if self.fault == "build":
            raise RuntimeError(f"cannot parse {password!r}")
        child = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"])
        facts = {"pid": os.getpid(), "child": child.pid, "environment": dict(os.environ)}
        stage.resources.callback(Path(stage.state, f"closed-{os.getpid()}").touch)
        Path(stage.state, f"{stage.service}.json").write_text(json.dumps(facts))

        @sink(name=stage.service)
        def careless(value: bytes) -> None:
            raise RuntimeError(f"{'x' * 475} {password}")

        return careless

    def check(self, stage):
        print("a driver's banner")
        if self.fault == "crash":
            os._exit(3)
        if self.fault == "block":
            threading.Event().wait()
        return [
            Finding("login", "error", f"{self.password.get_secret_value()} is wrong", "Fix it.")
        ]


class Listed(Connector):
    """A source whose partitions are the lines of a file."""

    connector_type = ConnectorType("listed", "source")

    path: Annotated[str, Mark.PATH, Mark.ORIGIN]

    def build(self, stage):
        async def partitions():
            try:
                return (await asyncio.to_thread(stage.policy.readable(self.path).read_text)).split()
            except FileNotFoundError:
                raise Busy("the server is down") from None

        @source(name=stage.service, partitions=partitions, origin="journal-1")
        async def listed(partition, resume):
            yield partition, 0

        return listed
