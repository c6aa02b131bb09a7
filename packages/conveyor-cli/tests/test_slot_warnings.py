import asyncio
from unittest.mock import AsyncMock

import pytest

from conveyor_cli.display.slot_warnings import warn_about_slots
from conveyor_grpc.errors import DeadlineError


def test_a_failed_status_call_is_only_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    client = AsyncMock()
    client.pipeline_status.side_effect = DeadlineError("timed out")
    asyncio.run(warn_about_slots(client, "default", "shop"))
    assert "cannot check whether shop leaves a replication slot" in capsys.readouterr().err
