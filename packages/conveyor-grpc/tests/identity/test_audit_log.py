"""Each change is audited once, with its caller and outcome."""

import json
import logging

import pytest

from conveyor_grpc.errors import ConflictError
from conveyor_grpc.identity.audit_log import audited
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import admin_pb2, identity_pb2, settings_pb2, sidecar_pb2

ANN = Principal(Role.OPERATOR, "ann")
HERE = "ipv4:10.0.0.9:4711"
ADMIN = "/conveyor.control.v1.RouterAdmin/"


def test_a_change_has_a_line_with_its_fields(caplog: pytest.LogCaptureFixture) -> None:
    """Rejected changes are audited too."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    document = json.dumps({"kind": "Pipeline", "metadata": {"name": "flights"}}).encode()
    with audited(ANN, HERE, f"{ADMIN}Apply", admin_pb2.ApplyRequest(documents=[document, b"["])):
        pass
    request = admin_pb2.DeleteRequest(kind="Sink", namespace="shop", name="show")
    with pytest.raises(ConflictError), audited(ANN, HERE, f"{ADMIN}Delete", request):
        raise ConflictError("concurrent change")
    first, second = caplog.records
    assert first.message == (
        f"operator ann, at {HERE}: apply Pipeline default/flights, an invalid document: done"
    )
    assert (second.who, second.what, second.outcome) == (
        "operator ann",
        "Sink shop/show",
        "conflict",
    )  # type: ignore[attr-defined]


def test_who_makes_a_process_say_less_is_told(caplog: pytest.LogCaptureFixture) -> None:
    """The log level does not affect the audit log."""
    root = logging.getLogger()
    before = root.level
    request = settings_pb2.ChangeSettingsRequest(values={"log.level": "error", "backup.keep": ""})
    try:
        with audited(ANN, HERE, "/conveyor.control.v1.Settings/ChangeSettings", request):
            root.setLevel(logging.ERROR)
    finally:
        root.setLevel(before)
    assert caplog.messages == [f"operator ann, at {HERE}: set backup.keep=, log.level=error: done"]


def test_looking_and_what_machines_do_is_no_change(caplog: pytest.LogCaptureFixture) -> None:
    """Reads, dry runs and calls by sidecars are not audited."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    pod = Principal(Role.SIDECAR, "pod-a", "shop")
    for who, method, request in (
        (ANN, "List", admin_pb2.ListRequest()),
        (ANN, "Apply", admin_pb2.ApplyRequest(dry_run=True)),
        (pod, "DrainSidecar", sidecar_pb2.DrainSidecarRequest(sidecar_id="pod-a")),
    ):
        with audited(who, HERE, method, request):
            pass
    assert not caplog.records


def test_a_token_is_told_without_its_key(caplog: pytest.LogCaptureFixture) -> None:
    """The line has the token's role and number of uses."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    request = identity_pb2.CreateTokenRequest(role="sidecar", public_key=b"key", uses=5)
    with audited(ANN, HERE, "CreateToken", request):
        pass
    assert caplog.messages == [f"operator ann, at {HERE}: create a token for 5 sidecar: done"]


def test_what_nobody_can_read_keeps_no_call_from_its_answer(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A document that has not been validated yet must not break auditing."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    with audited(ANN, HERE, f"{ADMIN}Apply", admin_pb2.ApplyRequest(documents=[b"[" * 100_000])):
        pass
    (line,) = caplog.messages
    assert "apply an invalid document: done" in line


def test_a_quota_is_that_of_a_namespace(caplog: pytest.LogCaptureFixture) -> None:
    """A Namespace document is logged without a namespace prefix."""
    caplog.set_level(logging.INFO, "conveyor.audit")
    quota = b'{"kind": "Namespace", "metadata": {"name": "shop"}}'
    with audited(ANN, HERE, f"{ADMIN}Apply", admin_pb2.ApplyRequest(documents=[quota])):
        pass
    request = admin_pb2.DeleteRequest(kind="Namespace", name="shop")
    with audited(ANN, HERE, f"{ADMIN}Delete", request):
        pass
    applied, deleted = caplog.messages
    assert "apply Namespace shop: done" in applied
    assert "delete Namespace shop: done" in deleted
