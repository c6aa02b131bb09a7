"""The webhook server. It responds with success only after the records are acknowledged."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from conveyor_connectors.http.settings import SourceSettings
from conveyor_connectors.shared.http import bodies
from conveyor_sdk import Busy, CodecError, PushError, Record, Reject

SHUTDOWN_S = 5.0
BUFFERED_BYTES_MAX = 256 << 20
"""Limits the requests in progress, each of which may hold `maxBody`."""
_JSON_LINES = ("application/x-ndjson", "application/jsonl", "application/x-jsonlines")

_log = logging.getLogger(__name__)


class WebhookServer:
    """Serves one stage.

    Args:
        config: The stage's configuration.
        emit: Pushes a record, and returns when it is written, filtered or a stored dead letter.
    """

    def __init__(self, config: SourceSettings, emit: Callable[[object], Awaitable[object]]) -> None:
        self._config, self._emit = config, emit
        self._slots = asyncio.Semaphore(max(1, BUFFERED_BYTES_MAX // config.max_body))

    async def serve(self, host: str, port: int) -> None:
        """Listen until cancelled, and then finish the requests in progress."""
        application = web.Application(client_max_size=self._config.max_body)
        for method in ("POST", "PUT"):
            application.router.add_route(method, self._config.path, self._respond)
        runner = web.AppRunner(application, access_log=None, shutdown_timeout=SHUTDOWN_S)
        await runner.setup()
        try:
            await _listen(runner, host, port)
            _log.info("receiving webhooks on %s:%s%s", host, port, self._config.path)
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()

    async def _respond(self, request: web.Request) -> web.Response:
        try:
            async with asyncio.timeout(self._config.request_timeout_ms / 1000), self._slots:
                return await self._accept(request)
        except (TimeoutError, PushError):
            return _response(503, "the pipeline has not acknowledged the records; retry")
        except CodecError as error:
            return _response(400, str(error))
        except Reject as error:
            return _response(422, error.reason)

    async def _accept(self, request: web.Request) -> web.Response:
        body, signature = await request.read(), self._config.signature
        if signature is not None and not signature.verifies(request.headers, body, time.time()):
            return _response(401, "the signature is missing, wrong or expired")
        records = self._records(request, body)
        for outcome in await asyncio.gather(*map(self._emit, records), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        return web.json_response({"accepted": len(records)})

    def _records(self, request: web.Request, body: bytes) -> list[Record[Any]]:
        config, received = self._config, request.headers
        headers = {name.lower(): received[name] for name in config.copy_headers if name in received}
        if config.raw:
            return [Record(body, headers=headers)]
        is_lines = request.content_type in _JSON_LINES
        documents = [line for line in body.splitlines() if line.strip()] if is_lines else [body]
        return [
            bodies.record_of(item, config.key, config.event_time, headers)
            for document in documents
            for item in bodies.items(bodies.compact(document), config.records)
        ]


async def _listen(runner: web.AppRunner, host: str, port: int) -> None:
    try:
        await web.TCPSite(runner, host, port).start()
    except OSError as error:
        code = error.errno or 0  # The resolver's codes are negative.
        raise Busy(
            f"cannot listen on {host}:{port}: {os.strerror(code) if code > 0 else error}; "
            "set `listen` to a free port and an address of the connector host"
        ) from None


def _response(status: int, error: str) -> web.Response:
    headers = {"Retry-After": "1"} if status == 503 else None
    return web.json_response({"error": error}, status=status, headers=headers)
