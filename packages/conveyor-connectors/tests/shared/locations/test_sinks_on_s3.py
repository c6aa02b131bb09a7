"""The `files` and `delta` sinks against a real S3 server."""

import json
from contextlib import closing
from urllib.parse import urlsplit

import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder
from harness.servers.minio import CREDENTIALS

from conveyor_connectors.delta.sink import DeltaSink
from conveyor_connectors.files.sink import FilesSink
from conveyor_connectors.testing import SinkConformance

pytestmark = pytest.mark.long


class OnS3:
    promises = ("transactional", "idempotent", "addresses", "secrets")

    @pytest.fixture(autouse=True)
    def _server(self, minio):
        self.minio = minio

    def create(self, place):
        place.data = bucket = place.name.replace("_", "-")
        self.minio.make_bucket(bucket)
        port = place.relay("127.0.0.1", urlsplit(self.minio.endpoint).port)
        s3 = {
            "endpoint": f"http://127.0.0.1:{port}",
            "accessKeyId": CREDENTIALS["AWS_ACCESS_KEY_ID"],
            "secretAccessKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
        }
        return {"path": f"s3://{bucket}/out", "s3": s3, **self.settings}


class TestFiles(OnS3, SinkConformance):
    connector, settings = FilesSink, {"format": "jsonl", "maxAge": "100ms"}

    def read(self, place):
        with closing(self.minio.client()) as client:
            listed = client.list_objects_v2(Bucket=place.data, Prefix="out/part").get(
                "Contents", []
            )
            bodies = [
                client.get_object(Bucket=place.data, Key=one["Key"])["Body"] for one in listed
            ]
            return [json.loads(line) for body in bodies for line in body.read().splitlines()]


class TestDelta(OnS3, SinkConformance):
    connector, settings = DeltaSink, {}

    def read(self, place):
        url = f"s3://{place.data}/out"
        server = {"AWS_ENDPOINT_URL": self.minio.endpoint, "AWS_ALLOW_HTTP": "true"}
        options = {"AWS_REGION": "us-east-1", **CREDENTIALS, **server}
        if not DeltaTable.is_deltatable(url, options):
            return []
        query = QueryBuilder().register("t", DeltaTable(url, storage_options=options))
        return pa.table(query.execute("SELECT * FROM t")).to_pylist()
