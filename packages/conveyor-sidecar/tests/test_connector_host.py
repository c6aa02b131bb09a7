"""The sidecar gives secrets only to a host on a socket, and only for its own namespace."""

import tempfile

import pytest
from grpc_reflection.v1alpha import reflection

from conveyor_grpc.errors import DeniedError, NotReadyError
from conveyor_grpc.wire.connector_checks_pb2 import CheckConnectorRequest
from conveyor_sdk.process.channels import make_server
from conveyor_sdk.wire import info_pb2, info_pb2_grpc
from conveyor_sidecar.connector_host import ConnectorHostLink
from conveyor_sidecar.discovery import connector_host, identify
from conveyor_sidecar.discovery.reflection import SERVICE_INFO


class Offering(info_pb2_grpc.ServiceInfoServicer):
    async def Describe(self, request, context):
        types = [info_pb2.OfferedConnector(name=name) for name in ("files", "Not A Name")]
        return info_pb2.DescribeResponse(connectors=info_pb2.ConnectorOffer(types=types))


@pytest.mark.asyncio
async def test_a_process_on_a_port_is_never_a_host() -> None:
    server = make_server()
    info_pb2_grpc.add_ServiceInfoServicer_to_server(Offering(), server)
    reflection.enable_server_reflection([SERVICE_INFO], server)
    with tempfile.TemporaryDirectory() as directory:
        port = server.add_insecure_port("127.0.0.1:0")
        server.add_insecure_port(f"unix:{directory}/host.sock")
        await server.start()
        try:
            on_port = await identify(f"127.0.0.1:{port}", 30_000)
            on_socket = await identify(f"unix:{directory}/host.sock", 30_000)
        finally:
            await server.stop(None)
    assert connector_host([on_port]) is None
    assert connector_host([on_port, on_socket]) is on_socket
    offer = info_pb2.ConnectorOffer.FromString(on_socket.connectors)
    assert [one.name for one in offer.types] == ["files"]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("pipeline", "error"), [("bank/p", DeniedError), ("shop/p", NotReadyError)]
)
async def test_a_check_needs_the_namespace_and_a_host(
    pipeline: str, error: type[Exception]
) -> None:
    link = ConnectorHostLink(tuple, str, namespace="shop")
    with pytest.raises(error):
        await link.Check(CheckConnectorRequest(pipeline=pipeline), None)
