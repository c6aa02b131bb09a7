"""The access table is complete, and requests are limited to their caller's scope."""

import json

import pytest
from google.protobuf.descriptor import ServiceDescriptor

from conveyor_grpc.errors import DeniedError
from conveyor_grpc.identity.access import ALLOWED, check_method, check_request
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import (
    accounts_pb2,
    admin_pb2,
    checkpoint_pb2,
    connector_checks_pb2,
    dead_letters_pb2,
    groups_pb2,
    history_pb2,
    identity_pb2,
    rate_limits_pb2,
    registry_pb2,
    settings_pb2,
    shadows_pb2,
    sidecar_pb2,
    stage_logs_pb2,
    taps_pb2,
)
from conveyor_sdk.wire import ingress_pb2, state_pb2

MODULES = (
    accounts_pb2,
    admin_pb2,
    checkpoint_pb2,
    connector_checks_pb2,
    dead_letters_pb2,
    groups_pb2,
    history_pb2,
    identity_pb2,
    ingress_pb2,
    rate_limits_pb2,
    registry_pb2,
    settings_pb2,
    shadows_pb2,
    sidecar_pb2,
    stage_logs_pb2,
    state_pb2,
    taps_pb2,
)
POD = Principal(Role.SIDECAR, "pod-a", "shop")
ANN = Principal(Role.OPERATOR, "ann")
BOB = Principal(Role.OPERATOR, "bob", "shop")
EVE = Principal(Role.READER, "eve")


def methods() -> set[str]:
    services: list[ServiceDescriptor] = [
        service for module in MODULES for service in module.DESCRIPTOR.services_by_name.values()
    ]
    return {f"/{one.full_name}/{method.name}" for one in services for method in one.methods}


def test_every_method_has_a_policy_and_every_policy_a_method() -> None:
    """A method without a policy would be denied to all callers."""
    ours = {name for name in ALLOWED if name.startswith("/conveyor.") and "DataPlane" not in name}
    assert ours == methods()


@pytest.mark.parametrize("method", sorted(ALLOWED))
def test_a_role_that_does_not_stand_there_is_refused(method: str) -> None:
    """The error lists the allowed roles."""
    for role in Role:
        namespace = "shop" if role is Role.SIDECAR else ""
        caller = Principal(role, "1", namespace)
        if role in ALLOWED[method]:
            check_method(caller, method)
        else:
            with pytest.raises(DeniedError, match="allowed: "):
                check_method(caller, method)


def test_what_nobody_has_thought_of_is_closed() -> None:
    """A new method is denied until it has an entry in the table."""
    with pytest.raises(DeniedError, match="allowed: none"):
        check_method(ANN, "/conveyor.control.v1.RouterAdmin/New")


def test_a_sidecar_speaks_for_itself() -> None:
    """A sidecar may use only its own name and namespace."""
    check_request(POD, sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="pod-a"))
    check_request(POD, sidecar_pb2.RegisterSidecarRequest(sidecar_id="pod-a", namespace="shop"))
    for request in (
        sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="pod-b"),
        sidecar_pb2.RegisterSidecarRequest(sidecar_id="pod-a", namespace="bank"),
        sidecar_pb2.RegisterSidecarRequest(sidecar_id="pod-a"),  # An empty namespace means default.
        checkpoint_pb2.CommitPositionsRequest(
            sidecar_id="pod-a", commits=[checkpoint_pb2.PositionCommit(pipeline="bank/flights")]
        ),
    ):
        with pytest.raises(DeniedError):
            check_request(POD, request)


def test_what_a_sidecar_counts_of_others_is_left_out() -> None:
    """Otherwise the counts would appear in another namespace's status."""
    request = sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="pod-a")
    for pipeline in ("shop/flights", "bank/flights", "shopping/flights", "shop/trains"):
        request.stages.add(pipeline=pipeline)
    request.dead_letters.add(pipeline="bank/flights", redriving=True)
    check_request(POD, request)
    assert [one.pipeline for one in request.stages] == ["shop/flights", "shop/trains"]
    assert not request.dead_letters


def test_who_belongs_to_a_namespace_reaches_no_other() -> None:
    """The error is the same whether or not the resource exists."""
    document = json.dumps({"kind": "Pipeline", "metadata": {"name": "a", "namespace": "bank"}})
    for request in (
        admin_pb2.GetRequest(kind="Pipeline", namespace="bank", name="there"),
        admin_pb2.GetRequest(kind="Pipeline", namespace="bank", name="not-there"),
        admin_pb2.DeleteRequest(kind="Pipeline", name="in-default"),
        admin_pb2.ApplyRequest(documents=[document.encode()]),
        dead_letters_pb2.DropLettersRequest(
            selection=dead_letters_pb2.LetterSelection(pipeline="bank/flights")
        ),
    ):
        check_request(ANN, request)
        with pytest.raises(DeniedError, match="has no access to the namespace"):
            check_request(BOB, request)


def test_what_a_namespace_may_have_is_not_for_its_own_people() -> None:
    """Operators of `default` cannot change quotas either, though these have no namespace."""
    quota = json.dumps({"kind": "Namespace", "metadata": {"name": "shop"}}).encode()
    for request in (
        admin_pb2.ApplyRequest(documents=[quota]),
        admin_pb2.DeleteRequest(kind="Namespace", name="shop", namespace="shop"),
    ):
        check_request(ANN, request)
        for who in (BOB, Principal(Role.OPERATOR, "carl", "default")):
            with pytest.raises(DeniedError, match="allowed: cluster-wide operator"):
                check_request(who, request)


def test_what_a_namespace_has_is_told_to_its_own_people() -> None:
    """A Namespace is looked up by name, regardless of the request's namespace field."""
    check_request(BOB, admin_pb2.GetRequest(kind="Namespace", name="shop"))
    for asked_in in ("", "shop", "bank"):
        request = admin_pb2.GetRequest(kind="Namespace", name="bank", namespace=asked_in)
        check_request(ANN, request)
        with pytest.raises(DeniedError, match="has no access to the namespace 'bank'"):
            check_request(BOB, request)


def test_documents_that_nobody_can_read_are_nobodys() -> None:
    """Malformed documents count as the default namespace's, and are rejected later."""
    for document in (b"", b"[]", b"[" * 100_000, b'{"metadata": 3}', b"\xff"):
        with pytest.raises(DeniedError, match="the namespace 'default'"):
            check_request(BOB, admin_pb2.ApplyRequest(documents=[document]))


def test_a_list_of_all_is_one_of_the_callers_own() -> None:
    """Cluster-wide callers still list all namespaces."""
    request = admin_pb2.ListRequest(kind="Pipeline")
    check_request(EVE, request)
    assert request.namespace == ""
    check_request(BOB, request)
    assert request.namespace == "shop"


def test_whoever_lets_others_in_does_so_for_his_own_namespace() -> None:
    """The namespace defaults to the caller's."""
    for request in (identity_pb2.CreateTokenRequest(), identity_pb2.RevokeRequest()):
        check_request(BOB, request)
        assert request.namespace == "shop"
        request.namespace = "bank"
        with pytest.raises(DeniedError):
            check_request(BOB, request)


def test_what_is_found_in_every_namespace_is_looked_for_in_the_callers_own() -> None:
    """The groups of RegistryService are in the default namespace."""
    local = Principal(Role.READER, "eve", "default")
    request = admin_pb2.GetRequest(kind="Sidecar", name="bank-1")
    check_request(local, request)
    assert request.namespace == "default"
    check_request(local, registry_pb2.GetGroupRequest(group_id="g"))
    with pytest.raises(DeniedError):
        check_request(BOB, registry_pb2.GetGroupRequest(group_id="g"))
