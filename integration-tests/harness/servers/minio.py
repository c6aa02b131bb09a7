"""MinIO, an S3-compatible object store."""

from __future__ import annotations

import http.client
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import boto3

from conveyor_cli.processes import free_ports
from harness.servers.process import ServerProcess, server_directory
from harness.servers.programs import conda_program

VERSION = "2025.01.20.14.49.07"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test-secret-5678"}
REGION = "us-east-1"


def _program() -> Path:
    return conda_program("minio-server", VERSION, "minio")


def version() -> str:
    """Fetch the server and return its version."""
    return subprocess.check_output([_program(), "--version"], text=True).split()[2]


class MinioServer(ServerProcess):
    """A server without buckets whose root user has `CREDENTIALS`."""

    def __init__(self, directory: Path) -> None:
        (self.port,) = free_ports(1)
        self.endpoint = f"http://127.0.0.1:{self.port}"
        address = f"--address=127.0.0.1:{self.port}"
        super().__init__(
            [_program(), "server", "--quiet", address, "--certs-dir=certificates", "data"],
            directory,
            self._accepts_writes,
            environment={
                "MINIO_ROOT_USER": CREDENTIALS["AWS_ACCESS_KEY_ID"],
                "MINIO_ROOT_PASSWORD": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
                "MINIO_BROWSER": "off",
                "MINIO_UPDATE": "off",
                # Allows a data directory on the root file system.
                "MINIO_CI_CD": "on",
            },
        )

    def _accepts_writes(self) -> bool:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)) as connection:
            try:
                connection.request("GET", "/minio/health/cluster")
                return connection.getresponse().status == 200
            except OSError:
                return False

    def client(self, service: str = "s3") -> Any:
        """Return a boto3 client of the root user. The caller closes it."""
        keys = {name.lower(): value for name, value in CREDENTIALS.items()}
        return boto3.Session(**keys).client(service, REGION, endpoint_url=self.endpoint)

    def make_bucket(self, name: str) -> None:
        """Create an empty bucket."""
        with closing(self.client()) as client:
            client.create_bucket(Bucket=name)


@contextmanager
def minio() -> Iterator[MinioServer]:
    """Run a server."""
    with server_directory("minio") as directory, MinioServer(directory) as server:
        yield server
