"""The `singer` source."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.singer.settings import SourceSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Source


class SingerSource(SourceSettings, Connector):
    """Runs a Singer tap, and emits its records.

    The host's policy must list the tap under `commands`. Each record has its stream in the header
    `conveyor-table`, and its key properties as its key. The source stores the tap's state, and
    passes it to the next run. After a failure, the records since the last state are redelivered.
    """

    connector_type = ConnectorType("singer", "source")
    guarantee = "at least once"
    example = (
        'tap: tap-github\nsettings: \'{"repository": "acme/shop", "start_date": "2026-01-01"}\'\n'
        "secrets:\n  access_token: ${env:GITHUB_TOKEN}\nstreams: [issues]\ninterval: 1h"
    )

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.singer.reading import build_source  # noqa: PLC0415

        stage.policy.command(self.tap)
        return build_source(self, stage)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Find the tap's program, and run its discovery."""
        from conveyor_connectors.singer.catalog import discover  # noqa: PLC0415

        program = stage.policy.command(self.tap)[0]
        if shutil.which(program) is None:
            remedy = "Install the tap, or correct `commands` in the host's policy."
            return [Finding("tap", "error", f"{program} is not an executable file", remedy)]
        findings = [Finding("tap", "ok", f"{program} is installed")]
        if self.discovery != "none":
            _, streams = asyncio.run(discover(self, stage.policy))
            findings.append(Finding("streams", "ok", f"{', '.join(streams):.2000}"))
        return findings
