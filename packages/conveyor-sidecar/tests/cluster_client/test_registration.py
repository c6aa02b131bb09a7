"""How discovered services are registered, and how rejections are reported."""

from __future__ import annotations

from dataclasses import replace

import pytest
from pydantic import ValidationError

from conveyor_grpc.convert.failures import to_control_error
from conveyor_grpc.convert.sidecars import register_command
from conveyor_grpc.wire import registry_pb2
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.cluster_client import Registrar, SidecarIdentity
from conveyor_sidecar.cluster_client.registration import local_services
from conveyor_sidecar.discovery import DescribedService, FoundProcess

FOUND = FoundProcess(
    endpoint="127.0.0.1:50053",
    listed=("conveyor.service.v1.Sink", "acme.Store"),
    described=True,
    services=(
        DescribedService(
            name="store",
            kind="sink",
            labels=(("team", "data"),),
            idempotent=True,
            call_timeout_ms=5,
        ),
    ),
)


class Client:
    """A fake client that validates registrations as a router does and returns given conflicts."""

    def __init__(self, *conflicts: wire.ServiceConflict) -> None:
        self.conflicts = conflicts
        self.requests: list[wire.RegisterSidecarRequest] = []

    async def register_sidecar(self, request):
        self.requests.append(request)
        try:
            register_command(request, lease_ms=3_000)
        except ValidationError as error:
            refusal = to_control_error(error)
            assert refusal is not None
            raise refusal from error
        return wire.RegisterSidecarResponse(revision=3, conflicts=self.conflicts)


def test_a_described_process_is_registered_as_it_says() -> None:
    """The whole description is registered, under an ID that is stable across restarts."""
    (service,) = local_services("me", FOUND)
    assert service.service_id == "me/50053/store"
    assert service.description.idempotent
    assert dict(service.description.labels) == {"team": "data"}
    assert service.description.call_timeout.ToMilliseconds() == 5
    assert list(service.grpc_services) == ["conveyor.service.v1.Sink", "acme.Store"]


def test_a_process_without_service_info_is_registered_per_kind_for_a_document_to_bind() -> None:
    """A process without `ServiceInfo` is registered with only its kinds and reflected services."""
    names = ("acme.X", "conveyor.service.v1.Sink", "conveyor.service.v1.Source")
    first, second = local_services("me", FoundProcess("127.0.0.1:9", names))
    assert (first.service_id, second.service_id) == ("me/9/source", "me/9/sink")
    assert first.undescribed
    assert first.description.name == "source-9"
    assert first.description.kind == info_pb2.KIND_SOURCE
    assert list(first.grpc_services) == list(names)


@pytest.mark.parametrize("hears_of_end", [True, False])
def test_a_transform_hears_of_the_end_only_if_it_says_so(hears_of_end: bool) -> None:
    """A transform subscribes to the end of input only explicitly, not by being `bounded`."""
    one = DescribedService(name="t", kind="transform", bounded=True, hears_of_end=hears_of_end)
    (service,) = local_services("me", replace(FOUND, services=(one,)))
    assert service.description.bounded is hears_of_end


def test_a_source_and_a_sink_of_one_name_have_ids_of_their_own() -> None:
    """A source and a sink with one name get distinct IDs, because routers reject duplicates."""
    both = tuple(DescribedService("orders", kind) for kind in ("source", "sink"))
    found = local_services("me", FoundProcess("127.0.0.1:9", (), both, described=True))
    assert [one.service_id for one in found] == ["me/9/orders.source", "me/9/orders.sink"]
    assert {one.description.name for one in found} == {"orders"}


@pytest.mark.asyncio
async def test_a_conflict_is_reported_once_per_holder(caplog) -> None:
    """The sidecar that loses a conflict logs it once, not at every registration."""
    conflict = wire.ServiceConflict(service_id="me/50053/store", held_by_sidecar_id="other")
    registrar = Registrar(Client(conflict), SidecarIdentity("me", "b1"))  # type: ignore[arg-type]
    for _ in range(3):
        await registrar.register("127.0.0.1:1", [FOUND])
    assert sum("already registered by sidecar other" in line for line in caplog.messages) == 1
    assert registrar.conflicts == {"me/50053/store": "other"}


@pytest.mark.asyncio
async def test_a_service_without_room_in_its_namespace_is_named_with_the_reason(caplog) -> None:
    """A service over its namespace's quota is logged once and offered again later."""
    reason = "services in the namespace shop: 2 of at most 2"
    conflict = wire.ServiceConflict(service_id="me/50053/store", reason=reason)
    registrar = Registrar(Client(conflict), SidecarIdentity("me", "b1"))  # type: ignore[arg-type]
    for _ in range(2):
        await registrar.register("127.0.0.1:1", [FOUND])
    (said,) = [line for line in caplog.messages if "me/50053/store" in line]
    assert said == f"service me/50053/store is not registered for now: {reason}"
    assert registrar.conflicts


@pytest.mark.parametrize(
    ("endpoint", "odd", "reason"),
    [
        ("127.0.0.1:9", {"partitions": tuple(map(str, range(10_001)))}, "at most 10000 items"),
        ("127.0.0.1:9", {"labels": (("", "x"),)}, "at least 1 character"),
        ("127.0.0.1:9", {"call_timeout_ms": -5}, "greater than or equal to 0"),
        ("unix:/run/a+b", {}, "not a valid socket path"),
        ("unix:/run/../tmp/a", {}, "not a valid socket path"),
        (FOUND.endpoint, {"name": "store", "kind": "sink"}, "describes it twice"),
    ],
)
@pytest.mark.asyncio
async def test_a_service_that_cannot_be_recorded_keeps_no_other_out(
    caplog, endpoint: str, odd: dict, reason: str
) -> None:
    """An invalid service is skipped and logged once, so it cannot fail the whole registration."""
    client = Client()
    registrar = Registrar(client, SidecarIdentity("me", "b1"))  # type: ignore[arg-type]
    service = DescribedService(**{"name": "odd", "kind": "source", **odd})
    stranger = FoundProcess(endpoint, (), (service,), described=True)
    for _ in range(2):
        await registrar.register("127.0.0.1:1", [FOUND, stranger])
        assert [one.service_id for one in client.requests[-1].services] == ["me/50053/store"]
    (said,) = [line for line in caplog.messages if "skipping service" in line]
    assert reason in said


@pytest.mark.asyncio
async def test_a_withdrawn_service_is_registered_as_unhealthy_until_it_is_restored() -> None:
    """A withdrawn service is registered as unhealthy, with the reason, until it is restored."""
    client = Client()
    registrar = Registrar(client, SidecarIdentity("me", "b1"))  # type: ignore[arg-type]
    registrar.withdraw("me/50053/store", "not implemented")
    await registrar.register("127.0.0.1:1", [FOUND])
    (service,) = client.requests[-1].services
    assert service.health == registry_pb2.SERVICE_HEALTH_UNHEALTHY
    assert service.reason == "not implemented"
    assert registrar.restore("me/50053/store")
    await registrar.register("127.0.0.1:1", [FOUND])
    assert not client.requests[-1].services[0].reason
