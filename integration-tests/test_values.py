"""Ordinary values and CSV files give the right results on real processes."""

import csv
import gzip
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed
from pyarrow import parquet

from conveyor_cli.processes import wait_until

REPORT = (
    "Monthly report,,,\n,,,\nid,city,amount,at\n1,Berlin,12.50,2026-03-04T10:00:00Z\n   \n"
    "2,Paris,1300.25,2026-03-14T11:30:00Z\n\n"
)
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: NAME}
spec: {source: NAME, steps: [doubled], sink: NAME-archive}
"""
DIGITS = "1234567890.123456789"


def order(number, amount, city=None, at=None):
    return {"id": number, "amount": Decimal(amount), "city": city, "at": at, "cancelled": False}


def written(directory):
    files = [parquet.ParquetFile(path) for path in directory.glob("orders-*.parquet")]
    rows = [row for file in files for row in file.read(use_threads=False).to_pylist()]
    return sorted(rows, key=lambda row: row["id"])


@pytest.mark.long
@pytest.mark.asyncio
async def test_values_arrive_with_their_types(tmp_path: Path) -> None:
    """Types survive from CSV, pandas and `conveyor push` into Parquet and gzip objects."""
    (tmp_path / "report.csv").write_text(REPORT)
    environment = {"VALUES_DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "0.5"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        service, _ = running.cluster.add_service("values", app("value_services"))
        running.cluster.start()
        await running.wait_for_services(6)
        names = ("report", "changes", "pushed")
        await running.apply("---".join(PIPELINE.replace("NAME", name) for name in names))

        async def push(text, *flags):
            (tmp_path / "input").write_text(text)
            sidecar = ("--sidecar", service.environment["SIDECAR_ENDPOINT"])
            return await running.said("push", "pushed", str(tmp_path / "input"), *sidecar, *flags)

        assert (await push(REPORT, "--csv"))[0] == 0
        assert (await push(f'{{"id": "3", "amount": {DIGITS}}}\n'))[0] == 0
        ambiguous = "Sales, March\rid,amount\r4,1\r"
        code, said = await push(ambiguous, "--csv")
        assert code != 0
        assert "--header-line 2" in said
        assert (await push(ambiguous, "--csv", "--header-line", "2"))[0] == 0
        await push("id;amount\n5;1.5\n6;12,50\n", "--csv")
        await running.tells("amount: '12,50' is not a Decimal", "dlq", "ls", "pushed", "-o", "json")

        await running.wait_for_phase("report", "Completed")
        await running.wait_for_phase("changes", "Completed")
        said = await running.conveyor("seek", "changes", "--to", "2026-03-02T00:00:00Z")
        assert "from 2026-03-03T00:00:00+00:00" in said
        await wait_until(
            lambda: len(written(tmp_path / "changes")) == 4, "the reread row", timeout_seconds=60
        )

    report = [
        order(1, "25", "Berlin", datetime(2026, 3, 4, 10, tzinfo=UTC)),
        order(2, "2600.50", "Paris", datetime(2026, 3, 14, 11, 30, tzinfo=UTC)),
    ]
    assert written(tmp_path / "report") == report
    others = [order(3, 2 * Decimal(DIGITS)), order(4, "2"), order(5, "3")]
    assert written(tmp_path / "pushed") == report + others
    assert written(tmp_path / "changes") == [order(number, "0.2") for number in (10, 11, 12, 12)]
    texts = [gzip.decompress(one.read_bytes()) for one in tmp_path.glob("report/orders-*.csv.gz")]
    rows = [row for text in texts for row in csv.DictReader(text.decode().splitlines())]
    assert sorted(row["amount"] for row in rows) == ["25.00", "2600.50"]
