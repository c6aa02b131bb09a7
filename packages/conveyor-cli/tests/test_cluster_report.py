"""The redaction of secrets in `conveyor report`."""

from __future__ import annotations

import json

from conveyor_grpc.wire.admin_pb2 import Resource
from conveyor_operations.doctor.cluster_report import HIDDEN, resource_data


def test_no_value_of_a_config_is_told() -> None:
    """A bare reference to a secret is kept, but a string that contains one is redacted."""
    config = {"user": "ann", "password": "${env:PASSWORD}", "url": "ftp://ann:pw@${env:HOST}"}
    spec = {"config": config, "stages": [{"id": "a", "config": {"token": "x"}}]}
    resource = Resource(name="shop", document=json.dumps({"spec": spec}).encode())
    found = resource_data(resource)["document"]["spec"]
    assert found["config"] == {"user": HIDDEN, "password": "${env:PASSWORD}", "url": HIDDEN}
    assert found["stages"] == [{"id": "a", "config": {"token": HIDDEN}}]
