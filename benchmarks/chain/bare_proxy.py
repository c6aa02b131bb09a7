"""A minimal Python proxy: `bare_proxy.py PORT:TARGET:0:0[,…] [DIRECTORY NAME]`.

It uses grpcio on both sides, forwards each stream without parsing it, and tracks nothing. The two
digits enable TLS on the port and towards the target. With TLS, DIRECTORY holds the proxy's
certificate, and NAME is the name in the target's certificate.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import grpc
import grpc.aio

OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))


class Proxy(grpc.GenericRpcHandler):
    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    def service(self, handler_call_details):
        method = handler_call_details.method
        own = tuple(
            (key, value)
            for key, value in handler_call_details.invocation_metadata
            if not key.startswith("grpc-") and key != "user-agent"
        )

        async def carry(requests, context) -> None:
            onward = self._channel.stream_stream(method)(metadata=own)

            async def back() -> None:
                while isinstance(answer := await onward.read(), bytes):
                    await context.write(answer)

            answers = asyncio.create_task(back())
            while isinstance(request := await context.read(), bytes):
                await onward.write(request)
            await onward.done_writing()
            await answers

        return grpc.stream_stream_rpc_method_handler(carry)


async def main(passages: list[str], folder: Path, name: str) -> None:
    servers = []
    for passage in passages:
        port, target, takes_tls, speaks_tls = map(int, passage.split(":"))
        address = f"127.0.0.1:{target}"
        if speaks_tls:
            credentials = grpc.ssl_channel_credentials(*pems(folder))
            options = (*OPTIONS, ("grpc.ssl_target_name_override", name))
            channel = grpc.aio.secure_channel(address, credentials, options=options)
        else:
            channel = grpc.aio.insecure_channel(address, options=OPTIONS)
        server = grpc.aio.server(options=[("grpc.so_reuseport", 0), *OPTIONS])
        server.add_generic_rpc_handlers((Proxy(channel),))
        if takes_tls:
            believed, key, chain = pems(folder)
            credentials = grpc.ssl_server_credentials(
                [(key, chain)], believed, require_client_auth=True
            )
            server.add_secure_port(f"127.0.0.1:{port}", credentials)
        else:
            server.add_insecure_port(f"127.0.0.1:{port}")
        await server.start()
        servers.append(server)
    await servers[0].wait_for_termination()


def pems(folder: Path) -> tuple[bytes, bytes, bytes]:
    """Return the trusted CAs, the private key and the certificate."""
    files = ("authorities.pem", "key.pem", "certificate.pem")
    believed, key, chain = ((folder / file).read_bytes() for file in files)
    return believed, key, chain


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1].split(","), Path(*sys.argv[2:3]), "".join(sys.argv[3:4])))
