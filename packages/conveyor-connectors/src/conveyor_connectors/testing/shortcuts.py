"""Run a connector once. Its state is kept in `directory`, so a second call is a restart."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from conveyor_connectors.connector import Connector
from conveyor_connectors.testing.results import Positions, Result
from conveyor_connectors.testing.sidecar import Sidecar


def read_source(
    model: type[Connector],
    config: Mapping[str, Any],
    directory: Path,
    *,
    count: int | None = None,
    resume: Positions | None = None,
    tables: bool = False,
) -> Result:
    """Read a source until it finishes. Nothing is committed.

    Args:
        model: The connector.
        config: The stage's config, with secrets in plain text.
        directory: The directory that the connector may use. It may also use loopback.
        count: Stop once this many rows and dead letters have arrived.
        resume: The `positions` of an earlier result.
        tables: Whether the source may send tables instead of a JSON record for each row.

    Raises:
        Waiting: The source failed, and a sidecar would retry.
        Stopped: The source failed for good.
    """
    with Sidecar(directory) as sidecar:
        return sidecar.start(model, config).open(resume, tables=tables).read(count)


def write_sink(
    model: type[Connector],
    config: Mapping[str, Any],
    directory: Path,
    items: Iterable[Any],
    *,
    first: int = 0,
    end: bool = True,
) -> Result:
    """Send records to a sink, and return its dead letters.

    Args:
        model: The connector.
        config: The stage's config, with secrets in plain text.
        directory: The directory that the connector may use. It may also use loopback.
        items: Values, `Record`s or Arrow tables.
        first: The number from which record IDs count. Repeat it to redeliver records.
        end: Whether to announce the end of the input afterwards.

    Raises:
        Waiting: The sink is busy.
        Stopped: The host rejected the config.
    """
    with Sidecar(directory) as sidecar:
        stage = sidecar.start(model, config)
        result = stage.write(items, first=first)
        for record in stage.end().records if end else ():
            result.add(record)
        return result


def run_transform(
    model: type[Connector],
    config: Mapping[str, Any],
    directory: Path,
    items: Iterable[Any],
    *,
    first: int = 0,
    end: bool = True,
) -> Result:
    """Send records to a transform, and return its outputs and dead letters. See `write_sink`."""
    return write_sink(model, config, directory, items, first=first, end=end)
