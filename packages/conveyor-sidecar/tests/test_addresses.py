"""A sidecar's listen and advertised addresses; see also `integration-tests/test_pods.py`."""

from __future__ import annotations

import pytest

from conveyor_config import SidecarSettings, load_settings
from conveyor_sidecar.addresses import OwnAddresses, address_towards


def addresses(**environ: str) -> OwnAddresses:
    return OwnAddresses(load_settings(SidecarSettings, environ=environ))


@pytest.mark.parametrize(
    ("environ", "listens", "local"),
    [
        ({}, "127.0.0.1:9091", "127.0.0.1:7"),
        ({"CONVEYOR_INSECURE": "true"}, "0.0.0.0:9091", "127.0.0.1:7"),
        ({"CONVEYOR_INSECURE": "false"}, "127.0.0.1:9091", "127.0.0.1:7"),
        ({"LISTEN_HOST": "::1"}, "[::1]:9091", "[::1]:7"),
        ({"LISTEN_HOST": "::", "CONVEYOR_INSECURE": "true"}, "[::]:9091", "127.0.0.1:7"),
    ],
)
@pytest.mark.asyncio
async def test_what_is_set_is_bound(environ: dict[str, str], listens: str, local: str) -> None:
    """Local processes use the loopback address, as do peers if the routers are on loopback."""
    own = addresses(**environ)
    own.port = 7
    assert (own.listen_address, own.local) == (listens, local)
    assert await own.advertised() == local


@pytest.mark.asyncio
async def test_the_address_towards_the_routers_is_found_with_any_of_them() -> None:
    """An unroutable address is skipped, and named in the error if there is no other."""
    nowhere = "[fe80::1%nowhere]:1"
    assert await address_towards([nowhere, "127.0.0.1:50051"]) == "127.0.0.1"
    with pytest.raises(OSError, match="nowhere"):
        await address_towards([nowhere])


@pytest.mark.asyncio
async def test_a_sidecar_beside_one_router_of_many_machines_says_that_it_is_hidden(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A sidecar that uses loopback in a multi-host cluster warns that peers cannot reach it."""
    own = addresses()
    await own.settle(None)  # type: ignore[arg-type]  # routers on loopback are not asked
    own.compare(["127.0.0.1:50051"])
    assert not caplog.records
    own.compare(["router-1:50051", "127.0.0.1:50051"])
    assert "Set it to the routers' network addresses: router-1:50051" in caplog.text
