"""The HTTP endpoints for monitoring a router or sidecar.

- `/metrics`: Prometheus metrics, collected at scrape time.
- `/readyz`: 200 if the process is ready, otherwise 503 with the reason.
- `/healthz`: 200 while the process responds.

The server runs in the process's event loop and implements only as much HTTP/1.1 as scrapers and
probes need. It serves one request per connection and limits request size, time and concurrency, so
that clients cannot stall the process.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence

from conveyor_sdk.carrier import wildcard_socket
from conveyor_sdk.carrier.accepting import stop_accepting

REQUEST_BYTES_MAX = 8 * 1024
REQUEST_TIMEOUT_S = 5.0
CONNECTIONS_MAX = 64
_TEXT = "text/plain; charset=utf-8"
_PHRASES = {200: "OK", 404: "Not Found", 405: "Method Not Allowed", 503: "Service Unavailable"}


class StatusPages:
    """The HTTP server for metrics and probes.

    Args:
        metrics: Returns the Prometheus exposition.
        content_type: The exposition's content type.
        obstacle: Returns why the process is not ready, or "" if it is.
    """

    def __init__(
        self,
        metrics: Callable[[], Awaitable[bytes] | bytes],
        content_type: str,
        obstacle: Callable[[], str],
    ) -> None:
        self._metrics = metrics
        self._content_type = content_type
        self._obstacle = obstacle
        self._connections = 0
        self._server: asyncio.Server | None = None

    async def start(self, host: str | Sequence[str], port: int) -> int:
        """Start serving on one or several hosts, and return the port.

        Raises:
            OSError: The port is in use, or the address is not local.
        """
        hosts = [host] if isinstance(host, str) else host
        everywhere = wildcard_socket(hosts[0], port)
        where = (hosts, port) if everywhere is None else (None, None)
        self._server = await asyncio.start_server(
            self._serve, *where, sock=everywhere, limit=REQUEST_BYTES_MAX
        )
        bound: int = self._server.sockets[0].getsockname()[1]
        return bound

    async def stop(self) -> None:
        """Stop serving."""
        if self._server is not None:
            await stop_accepting(self._server)
            await self._server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections <= CONNECTIONS_MAX:
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    writer.write(await self._answer(await reader.readuntil(b"\r\n\r\n")))
                    await writer.drain()
        except (TimeoutError, OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            pass  # Slow, disconnected and malformed clients get no response.
        finally:
            self._connections -= 1
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    async def _answer(self, head: bytes) -> bytes:
        method, _, rest = head.partition(b"\r\n")[0].decode("latin-1").partition(" ")
        code, body, content_type = await self._page(
            method, rest.partition(" ")[0].partition("?")[0]
        )
        lines = (
            f"HTTP/1.1 {code} {_PHRASES[code]}",
            f"Content-Type: {content_type}",
            f"Content-Length: {len(body)}",
            "Connection: close\r\n\r\n",
        )
        return "\r\n".join(lines).encode() + (b"" if method == "HEAD" else body)

    async def _page(self, method: str, path: str) -> tuple[int, bytes, str]:
        if method not in ("GET", "HEAD"):
            return 405, b"method not allowed; use GET\n", _TEXT
        if path == "/metrics":
            metrics = self._metrics()
            text = metrics if isinstance(metrics, bytes) else await metrics
            return 200, text, self._content_type
        if path == "/healthz":
            return 200, b"ok\n", _TEXT
        if path == "/readyz":
            obstacle = self._obstacle()
            return (503 if obstacle else 200), f"{obstacle or 'ready'}\n".encode(), _TEXT
        return 404, b"not found; try /metrics, /readyz or /healthz\n", _TEXT
