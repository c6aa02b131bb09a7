"""`conveyor audit` and `conveyor why` against a real router that has received a ledger."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import Result

from conveyor_cli.commands.audit import exit_code
from conveyor_cli.errors import ExitCode
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount, SidecarHeartbeatRequest

BALANCED, UNVERIFIED, UNBALANCED = (
    wire.AuditSpan(verdict=verdict)
    for verdict in (
        wire.AUDIT_VERDICT_BALANCED,
        wire.AUDIT_VERDICT_UNVERIFIED,
        wire.AUDIT_VERDICT_UNBALANCED,
    )
)


def report(endpoint: str, **counts: Any) -> None:
    """Have the deployed sidecar report the ledger of its first edge."""
    edges = [
        EdgeAccount(pipeline="default/flights", edge="flights->enrich", **counts),
        EdgeAccount(pipeline="default/flights", edge="enrich->warehouse"),
    ]
    beat = SidecarHeartbeatRequest(
        sidecar_id="sidecar-a", boot_id="boot-1", revision_applied=1, edges=edges
    )

    async def send() -> None:
        async with LeaderChannel([endpoint]) as channel:
            await SidecarClient(channel).heartbeat(beat)

    asyncio.run(send())


@pytest.mark.usefixtures("deployed")
def test_an_imbalance_is_shown_wherever_one_looks(
    endpoint: str, run: Callable[..., Result], data: Callable[..., Any]
) -> None:
    """`audit` reports it in its exit code, and `status` and `why` show it."""
    report(endpoint, sent=10, confirmed=10, lanes=1, lanes_open=1)
    assert "balanced" in run("audit", "flights", "--since", "1h").stdout
    report(
        endpoint,
        **{"sent": 20, "confirmed": 10, "lanes": 1, "lanes_open": 1},
        **{"disagreements": 1, "missing": 1, "problem": "10 records were sent and 9 received"},
    )
    table = run("audit", "flights", code=1).stdout
    assert "flights->enrich" in table
    assert "10 records were sent and 9 received" in table
    found = data("audit", "flights", "--json", code=1)
    assert not found["balanced"]
    assert [span["missing"] for span in found["spans"]] == [0, 1, 0]
    assert "ledger: edge flights->enrich" in run("status", "flights").stdout
    assert data("why", "flights")["culprit"] == "flights->enrich"
    assert "flights->enrich did not deliver" in run("why", "flights").stdout


@pytest.mark.parametrize(
    ("spans", "code"),
    [
        ([], ExitCode.DONE),
        ([BALANCED], ExitCode.DONE),
        ([BALANCED, UNVERIFIED], ExitCode.UNKNOWN),
        ([UNVERIFIED, UNBALANCED, BALANCED], ExitCode.REFUSED),
    ],
)
def test_the_exit_code_tells(spans: list[wire.AuditSpan], code: ExitCode) -> None:
    """An unverified period never counts as balanced."""
    assert exit_code(spans) is code


def test_a_duration_needs_its_unit(run: Callable[..., Result]) -> None:
    """The message shows the correct form."""
    assert "30s" in run("audit", "flights", "--since", "5", code=2).output
