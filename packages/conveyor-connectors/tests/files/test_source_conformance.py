"""The `files` source in the conformance kit."""

import csv
import io
import json
from contextlib import closing

import pytest
from harness.servers.minio import CREDENTIALS

from conveyor_connectors.files.source import FilesSource
from conveyor_connectors.testing import SourceConformance


def jsonl(rows):
    return "".join(f"{json.dumps(row)}\n" for row in rows).encode()


def next_name(place, suffix):
    """Later files sort first, so the order of names cannot stand in for the journal."""
    place.data = (place.data or 1000) - 1
    return f"{place.data}.{suffix}"


class TestCsvOnce(SourceConformance):
    connector = FilesSource
    promises = ("stable_offsets", "bounded", "paths")
    cannot_store = (None,)

    def create(self, place):
        return {"path": f"{place.directory}/*", "format": "csv", "types": {"id": "integer"}}

    def seed(self, place, rows):
        text = io.StringIO()
        writer = csv.DictWriter(text, ["id", "name"], quoting=csv.QUOTE_NONNUMERIC)
        writer.writeheader()
        writer.writerows(rows)
        (place.directory / next_name(place, "csv")).write_bytes(text.getvalue().encode())

    def seed_unreadable(self, place):
        (place.directory / next_name(place, "csv")).write_text("id,name\nseven,a\n")


@pytest.mark.long
class TestJsonLinesWatched(SourceConformance):
    connector = FilesSource
    promises = ("stable_offsets", "paths")

    def create(self, place):
        return {"path": str(place.directory), "watch": True, "interval": "20ms", "settle": "20ms"}

    def seed(self, place, rows):
        path = place.directory / "file.tmp"
        path.write_bytes(jsonl(rows))
        path.rename(place.directory / next_name(place, "jsonl"))


@pytest.mark.long
class TestS3Watched(SourceConformance):
    connector = FilesSource
    promises = ("stable_offsets", "addresses", "secrets")

    @pytest.fixture(autouse=True)
    def _server(self, minio):
        self.minio = minio

    def create(self, place):
        self.minio.make_bucket(place.stage)
        s3 = {
            "endpoint": f"http://127.0.0.1:{place.relay('127.0.0.1', self.minio.port)}",
            "accessKeyId": CREDENTIALS["AWS_ACCESS_KEY_ID"],
            "secretAccessKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
        }
        return {"path": f"s3://{place.stage}/in/*", "watch": True, "interval": "50ms", "s3": s3}

    def seed(self, place, rows):
        with closing(self.minio.client()) as client:
            key = f"in/{next_name(place, 'jsonl')}"
            client.put_object(Bucket=place.stage, Key=key, Body=jsonl(rows))
