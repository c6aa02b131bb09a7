"""The `files` source with MinIO."""

import gzip
import uuid
from contextlib import closing
from dataclasses import replace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from harness.servers.minio import CREDENTIALS

from conveyor_connectors import Forbidden, Policy
from conveyor_connectors.files import contents, s3_location
from conveyor_connectors.shared.locations.s3 import S3Settings

BUCKET = f"files-{uuid.uuid4().hex}"
KEYS = {
    "accessKeyId": CREDENTIALS["AWS_ACCESS_KEY_ID"],
    "secretAccessKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
}


@pytest.fixture
def stage(stage):
    return replace(stage, policy=stage.policy.model_copy(update={"read": (f"s3://{BUCKET}",)}))


@pytest.fixture(scope="module")
def put(minio):
    minio.make_bucket(BUCKET)
    with closing(minio.client()) as client:
        yield lambda key, data: client.put_object(Bucket=BUCKET, Key=key, Body=data)


@pytest.fixture
def s3(minio):
    return {"endpoint": minio.endpoint, **KEYS}


@pytest.mark.long
def test_prefixes_patterns_and_single_objects(load, put, s3, monkeypatch):
    monkeypatch.setattr(s3_location, "PART_BYTES", 16)
    odd = "day=1/a b+ü%20#&{x}.csv"
    put("in/", b"")
    put("in/z.csv.gz", gzip.compress(b"n\n2\n3\n"))
    put(f"in/{odd}", b"n\n1\n")
    put("inner/c.csv", b"n\n4\n")
    cases = {
        "in": [odd, "z.csv.gz", "z.csv.gz"],
        "*/c.csv": ["inner/c.csv"],
        f"in/{odd}": [odd[6:]],
    }
    for seeks, (path, names) in enumerate(cases.items()):
        config = {"path": f"s3://{BUCKET}/{path}", "s3": s3, "seeks": seeks, "fileColumn": "file"}
        first = load(**config)
        assert first.column("file") == names
        assert load(**config).rows == first.rows
    assert "does not exist" in load(path=f"s3://{BUCKET}/typo", s3=s3, seeks=9, fails=True).busy


def test_a_download_never_mixes_two_versions(load, put, s3, monkeypatch):
    monkeypatch.setattr(s3_location, "PART_BYTES", 4)
    put("changing/a.csv", b"n\n1\n2\n3\n")
    write = contents.Scratch._write

    def overwrite(*arguments):
        put("changing/a.csv", b"n\n4\n5\n6\n")
        write(*arguments)

    monkeypatch.setattr(contents.Scratch, "_write", overwrite)
    config = {"path": f"s3://{BUCKET}/changing/", "s3": s3}
    assert "changed during its download" in load(fails=True, **config).busy
    assert load(**config).column("n") == ["4", "5", "6"]


def test_the_policy_decides_on_credentials_and_endpoints():
    policy = Policy(read=("s3://shop/in",))
    with pytest.raises(Forbidden, match="cloudIdentity"):
        S3Settings().check(policy, "s3://shop/in")
    S3Settings().check(policy.model_copy(update={"cloud_identity": True}), "s3://shop/in")
    with pytest.raises(Forbidden, match="`connect`"):
        S3Settings(endpoint="http://localhost:9000", **KEYS).check(policy, "s3://shop/in")
    with pytest.raises(Forbidden, match="`read`"):
        S3Settings(**KEYS).check(policy, "s3://shop/inner")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["csv", "csv.gz", "csv.zst", "parquet"])
def test_an_unread_object_limits_the_watermark(load, put, s3, kind):
    times, parquet = range(7, 50_000), pa.BufferOutputStream()
    pq.write_table(pa.table({"t": times}), parquet)
    text = "\n".join(["t", *map(str, times)]).encode()
    data = {
        "csv": text,
        "csv.gz": gzip.compress(text),
        "csv.zst": pa.compress(text, "zstd"),
        "parquet": parquet.getvalue(),
    }
    put(f"{kind}/a.csv", b"t\n9\n")
    put(f"{kind}/b.{kind}", bytes(data[kind]))
    types = {"t": {"type": "time", "format": "unix"}}
    loaded = load(path=f"s3://{BUCKET}/{kind}/", s3=s3, eventTime="t", types=types)
    assert loaded.limits[0].time_us == 7_000_000
