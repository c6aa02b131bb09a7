"""Everything that opens S3 finds its credentials, region and endpoint as the AWS CLI does.

MinIO checks every signature, and issues all temporary credentials. A loopback HTTP server hands
them out in place of IAM Identity Center, a web identity STS and a container credentials endpoint.
"""

import asyncio
import hashlib
import json
import logging
import os
import subprocess
import sys
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count
from pathlib import Path
from urllib.parse import parse_qs

import pytest
from botocore.credentials import InstanceMetadataProvider, JSONFileCache, SSOProvider
from botocore.tokens import SSOTokenProvider
from harness.servers.minio import CREDENTIALS

from conveyor_control import StoreUnavailable, open_store
from conveyor_sdk import sink
from conveyor_sdk.databases import DeltaDatabase, ObjectDatabase
from conveyor_sdk.destinations.s3_access import S3Access
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.wire import record_pb2, sink_pb2

BUCKET = "credentials"
ROLE = "arn:aws:iam::123456789012:role/writer"
ROOT_KEYS = "".join(f"{name.lower()} = {value}\n" for name, value in CREDENTIALS.items())
NUMBERS = count()


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / ".aws/config"))
    monkeypatch.setenv("BOTO_CONFIG", str(tmp_path / "none"))
    # botocore expands the home directory in this path when it is imported.
    for provider in (SSOProvider, SSOTokenProvider):
        monkeypatch.setattr(provider, "_SSO_TOKEN_CACHE_DIR", str(tmp_path / ".aws/sso/cache"))
    (tmp_path / ".aws").mkdir()
    return tmp_path


@pytest.fixture(scope="module")
def server(minio):
    minio.make_bucket(BUCKET)
    return minio


@pytest.fixture
def profile(home, server, monkeypatch):
    """Return a function that selects a profile with MinIO as its endpoint and further lines."""

    def select(lines=""):
        text = f"[profile lake]\nregion = us-east-1\nendpoint_url = {server.endpoint}\n{lines}"
        (home / ".aws/config").write_text(text)
        monkeypatch.setenv("AWS_PROFILE", "lake")

    return select


def temporary(server, minutes=60):
    with closing(server.client("sts")) as sts:
        issued = sts.assume_role(RoleArn=ROLE, RoleSessionName="test")["Credentials"]
    return issued | {"Expiration": (datetime.now(UTC) + timedelta(minutes=minutes)).isoformat()}


@pytest.fixture
def issuer(server):
    issued = temporary(server)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if self.headers["x-amz-sso_bearer_token"] == "signed-in":
                keys = {name[0].lower() + name[1:]: value for name, value in issued.items()}
                expiry = datetime.fromisoformat(issued["Expiration"]).timestamp()
                keys["expiration"] = int(expiry * 1000)
                self.respond(json.dumps({"roleCredentials": keys}))
            elif self.headers["Authorization"] == "pod":
                self.respond(json.dumps(issued | {"Token": issued["SessionToken"]}))
            else:
                self.send_error(403)

        def do_POST(self):
            form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
            if form["WebIdentityToken"] != ["projected"] or form["RoleArn"] != [ROLE]:
                self.send_error(403)
                return
            keys = "".join(f"<{name}>{value}</{name}>" for name, value in issued.items())
            result = "AssumeRoleWithWebIdentityResult"
            self.respond(f"<R><{result}><Credentials>{keys}</Credentials></{result}></R>")

        def respond(self, text):
            self.send_response(200)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *arguments):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as http:
        thread = threading.Thread(target=http.serve_forever, args=[0.01])
        thread.start()
        yield f"http://127.0.0.1:{http.server_port}"
        http.shutdown()
        thread.join()


def control_writer(url):
    store = open_store(url)

    def write():
        try:
            assert asyncio.run(store.create(f"key-{next(NUMBERS)}", b"x"))
        except StoreUnavailable as error:
            return str(error)
        return None

    return write


def sink_writer(database, *name):
    @sink(database=database)
    def save(number: int, db) -> None:
        db.write({"n": number}, *name)

    def write():
        request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=b"1")])
        request.call.pipeline, request.call.stage = "default/p", "s"
        request.lineage = ((1 << 100) + next(NUMBERS)).to_bytes(16, "big")
        response = asyncio.run(save.answer(SinkRequest.parse(request.SerializeToString())))
        for failure in sink_pb2.SinkResponse.FromString(response).failures:
            assert failure.kind == record_pb2.FAILURE_KIND_BUSY, failure.reason
            return failure.reason
        return None

    return write


def writers(home, query=""):
    """Return a write function per S3 client, which returns the reason if it must wait."""
    url = f"s3://{BUCKET}/{home.name}/{{}}{query}".format
    return [
        control_writer(url("control")),
        sink_writer(ObjectDatabase(url("objects")), "rows.csv"),
        sink_writer(DeltaDatabase(url("delta"))),
    ]


def assert_all_write(home, server, query=""):
    assert [write() for write in writers(home, query)] == [None] * 3
    with closing(server.client()) as client:
        found = client.list_objects_v2(Bucket=BUCKET, Prefix=f"{home.name}/")["Contents"]
    keys = " ".join(one["Key"] for one in found)
    assert all(part in keys for part in ("control/key-", "objects/rows-", "delta/part-"))


@pytest.mark.long
def test_the_environment_overrides_the_profile_and_the_url_both(home, server, monkeypatch):
    (home / ".aws/config").write_text("[default]\naws_access_key_id=a\naws_secret_access_key=b\n")
    issued = temporary(server)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", issued["AccessKeyId"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", issued["SecretAccessKey"])
    monkeypatch.setenv("AWS_SESSION_TOKEN", issued["SessionToken"])
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9")
    assert_all_write(home, server, f"?endpoint={server.endpoint}&region=us-east-1")


def test_a_profile_with_a_credentials_file(home, server, profile):
    profile()
    (home / ".aws/credentials").write_text(f"[lake]\n{ROOT_KEYS}")
    assert_all_write(home, server)


def test_an_assumed_role_whose_secrets_are_not_logged(home, server, profile, caplog):
    profile(f"role_arn = {ROLE}\nsource_profile = me\n[profile me]\n{ROOT_KEYS}")
    with caplog.at_level(logging.DEBUG):
        assert_all_write(home, server)
        assert S3Access().credentials()["token"] not in caplog.text
    assert "SecretAccessKey" not in caplog.text


def test_single_sign_on_before_and_after_the_login(home, server, profile, issuer, monkeypatch):
    profile(
        "sso_session = work\nsso_account_id = 123456789012\nsso_role_name = writer\n"
        f"[sso-session work]\nsso_region = us-east-1\nsso_start_url = {issuer}\n"
    )
    monkeypatch.setenv("AWS_ENDPOINT_URL_SSO", issuer)
    running = writers(home)
    assert all("SSO" in write() for write in running)
    cache = JSONFileCache(str(home / ".aws/sso/cache"))
    login = {"accessToken": "signed-in", "expiresAt": "2999-01-01T00:00:00Z"}
    cache[hashlib.sha1(b"work", usedforsecurity=False).hexdigest()] = login
    assert [write() for write in running] == [None] * 3


def test_a_web_identity(home, server, profile, issuer, monkeypatch):
    profile()
    (home / "token").write_text("projected")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(home / "token"))
    monkeypatch.setenv("AWS_ROLE_ARN", ROLE)
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", issuer)
    assert_all_write(home, server)


def test_container_credentials(home, server, profile, issuer, monkeypatch):
    profile()
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", issuer)
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pod")
    assert_all_write(home, server)


def test_expiring_credentials_are_renewed_without_a_restart(home, server, profile):
    """They expire within five minutes, so botocore runs the process again for each request."""
    output = home / "issued.json"
    profile(f"credential_process = cat {output}\n")

    def issue(**changes):
        output.write_text(json.dumps({"Version": 1, **temporary(server, minutes=5), **changes}))

    running = writers(home)
    assert all("cannot get AWS credentials" in write() for write in running)
    issue()
    assert [write() for write in running] == [None] * 3
    issue(SecretAccessKey="marked-wrong")
    assert all("403" in (reason := write()) and "marked" not in reason for write in running)
    issue()
    assert [write() for write in running] == [None] * 3


@pytest.mark.long
def test_the_command_line_uses_the_profile(home, server, profile):
    profile(ROOT_KEYS)
    program = Path(sys.executable).with_name("conveyor")
    for command in (["checkpoint", "ls"], ["backup", "--list"]):
        done = subprocess.run(
            [program, *command, f"s3://{BUCKET}/cli"], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr


def test_the_order_of_regions_and_endpoints(home, monkeypatch):
    def found(*given):
        access = S3Access(*given)
        return access.endpoint, access.region

    assert found() == (None, None)
    config = "[default]\nregion = a\nendpoint_url = http://127.0.0.1:1\n"
    (home / ".aws/config").write_text(config)
    assert found() == ("http://127.0.0.1:1", "a")
    services = "services = own\n[services own]\ns3 =\n  endpoint_url = http://127.0.0.1:2\n"
    (home / ".aws/config").write_text(config + services)
    monkeypatch.setenv("AWS_DEFAULT_REGION", "b")
    assert found() == ("http://127.0.0.1:2", "b")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:3")
    monkeypatch.setenv("AWS_REGION", "c")
    assert found() == ("http://127.0.0.1:3", "c")
    assert found("http://127.0.0.1:4", "d") == ("http://127.0.0.1:4", "d")


def test_an_unknown_profile_is_reported_at_once(monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "misspelt")
    with pytest.raises(ValueError, match=r"AWS configuration.*misspelt"):
        open_store("s3://a?endpoint=http://127.0.0.1:9")


def test_the_instance_role_is_not_offered_to_another_server(monkeypatch):
    asked = []
    monkeypatch.setattr(InstanceMetadataProvider, "load", lambda provider: asked.append(1))
    with pytest.raises(ValueError, match="needs credentials"):
        open_store("s3://a?endpoint=http://127.0.0.1:9")
    assert not asked
    with pytest.raises(OSError, match="no AWS credentials"):
        S3Access().credentials()
    assert asked
