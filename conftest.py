"""Settings for all tests: no Hypothesis deadlines, no proxy for loopback, and virtual time."""

import asyncio
import gc
import os
from collections.abc import Callable, Generator

import pytest
from hypothesis import settings

pytest_plugins = ["harness.scheduling", "harness.servers.plugin"]

# AWS clients that find no credentials must not ask an instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["no_grpc_proxy"] = "localhost,127.0.0.1"  # noqa: SIM112 - gRPC reads this name
settings.register_profile("patient", deadline=None)
settings.register_profile("quick", deadline=None, max_examples=15)
settings.load_profile("patient")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--rewrite`."""
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="regenerate transcripts and screenshots instead of comparing them",
    )


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector off the imported modules and the tests, which all stay alive."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Choose the scenarios of the connectors' conformance kit that `nox -s tests` runs."""
    if item.name == "test_conformance[keeps_awkward_strings]":  # It runs each connector once.
        item.add_marker(pytest.mark.essential)
    if item.get_closest_marker("conformance_slow"):
        item.add_marker(pytest.mark.long)


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run tests marked `virtual_time` on an event loop whose clock skips to the next timer."""
    if item.get_closest_marker("virtual_time") is None:
        return {"real": asyncio.new_event_loop}
    from conveyor_control.testing.simulated_time import SimulatedLoop  # noqa: PLC0415

    return {"virtual": SimulatedLoop}
