"""The pytest plugin for real servers: shared fixtures, the `servers` marker and the skip rule."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import pytest

from harness.servers.programs import ServerUnavailableError, servers_are_required

if TYPE_CHECKING:
    from harness.servers.kafka import KafkaCluster
    from harness.servers.minio import MinioServer
    from harness.servers.schema_registry import SchemaRegistry

SERVER_NAMES = ("postgresql", "mysql", "minio", "kafka", "s3", "bucket")
"""A test with a fixture or a parameter of one of these names is marked `servers`."""


@pytest.fixture(scope="session")
def postgresql() -> Iterator[str]:
    """The superuser's URI of a shared server. A test creates its own database there."""
    from harness.servers.postgresql import shared_postgresql as run

    with run() as uri:
        yield uri


@pytest.fixture(scope="session")
def mysql() -> Iterator[int]:
    """The port of a shared MariaDB or MySQL server. A test creates its own database there."""
    from harness.servers.mysql import mysql_server as run

    with run() as port:
        yield port


@pytest.fixture(scope="session")
def minio() -> Iterator[MinioServer]:
    """A shared server. A test uses its own bucket or prefix there."""
    from harness.servers.minio import minio as run

    with run() as server:
        yield server


@pytest.fixture(scope="session")
def kafka() -> Iterator[KafkaCluster]:
    """A shared broker, also with SASL, TLS and a topic policy. A test uses its own topics."""
    from harness.servers.kafka import kafka as run

    policy = {"create.topic.policy.class.name": "ManagedTopicPolicy"}
    with run(secured=True, settings=policy) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def schema_registry(kafka: KafkaCluster) -> Iterator[SchemaRegistry]:
    """A shared schema registry for the broker. A test uses its own subjects."""
    from harness.servers.schema_registry import schema_registry as run

    with run() as registry:
        yield registry


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests that use a server, which is a real process."""
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    names = [*getattr(item, "fixturenames", ()), *parameters]
    if any(isinstance(name, str) and name in SERVER_NAMES for name in names):
        item.add_marker(pytest.mark.servers)
    if item.get_closest_marker("servers"):
        item.add_marker(pytest.mark.processes)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Skip a test whose server is unavailable. With `CI=true`, fail a skipped server test."""
    report = yield
    if servers_are_required():
        is_skipped = report.skipped and not hasattr(report, "wasxfail")
        if is_skipped and item.get_closest_marker("servers"):
            reason = call.excinfo.value if call.excinfo else ""
            report.outcome = "failed"
            report.longrepr = f"With CI=true a server test must not be skipped: {reason}"
    elif call.excinfo and call.excinfo.errisinstance(ServerUnavailableError):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), (item.location[1] or 0) + 1, str(call.excinfo.value))
    return report
