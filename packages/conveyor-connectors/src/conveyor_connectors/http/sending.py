"""Sends records for the `http` sink, and finds those that the endpoint rejects."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from http import HTTPStatus

from conveyor_connectors.http.settings import SinkSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.http.bodies import compact
from conveyor_connectors.shared.http.client import Client
from conveyor_sdk import Busy, CodecError, Partial, Reject, Retry


class Sender:
    """Sends the requests of one stage."""

    def __init__(self, config: SinkSettings, policy: Policy) -> None:
        self._config = config
        self._client = Client(config.url, config, policy)
        is_lines = config.format == "jsonl"
        self._headers = {"Content-Type": "application/x-ndjson" if is_lines else "application/json"}
        if any(name.lower() == "content-type" for name in config.headers):
            self._headers.clear()

    async def aclose(self) -> None:
        """Close the connections."""
        await self._client.aclose()

    async def send(self, body: bytes, record_ids: Sequence[bytes]) -> None:
        """Send one request.

        Raises:
            Outcome: The endpoint did not accept it.
        """
        key = record_ids[0]
        if len(record_ids) > 1:
            key = hashlib.sha256(b"".join(record_ids)).digest()[: len(key)]
        headers = self._headers | {self._config.idempotency_header: key.hex()}
        response = await self._client.request(self._config.method, self._client.url, body, headers)
        match self._config.action_for(response.status):
            case "wait":
                advice = "; check auth" if response.status in (401, 403) else ""
                if response.location:
                    advice = "; it redirects, so set url to the new location"
                pause = (
                    bool(response.retry_after) or response.status == HTTPStatus.TOO_MANY_REQUESTS
                )
                raise Busy(response.summary + advice, after=response.retry_after, pause=pause)
            case "retry":
                raise Retry(response.summary, after=response.retry_after)
            case "reject":
                raise Reject(response.summary)

    async def send_batch(self, payloads: Sequence[bytes], record_ids: Sequence[bytes]) -> None:
        """Send records in order, in as few requests as the endpoint accepts.

        Raises:
            Partial: Some records were not accepted.
        """
        failures: dict[int, Exception] = {}
        values = {}
        for index, payload in enumerate(payloads):
            try:
                values[index] = compact(payload)
            except CodecError as error:
                failures[index] = Reject(
                    f"cannot send the record as {self._config.format}: {error}"
                )
        pending = [list(values)] if values else []
        while pending:
            part = pending.pop()
            try:
                await self.send(
                    self._body([values[i] for i in part]), [record_ids[i] for i in part]
                )
            except (Reject, Retry, Busy) as outcome:
                if len(part) > 1 and not isinstance(outcome, Busy):
                    pending += [part[len(part) // 2 :], part[: len(part) // 2]]
                    continue
                failures.update(dict.fromkeys(part, outcome))
                if not isinstance(outcome, Reject):
                    # Later records must not overtake these, and have not used up an attempt.
                    waiting = Busy(outcome.reason, after=outcome.after)
                    failures.update({index: waiting for later in pending for index in later})
                    break
        if failures:
            raise Partial(failures)

    def _body(self, values: list[bytes]) -> bytes:
        if self._config.format == "jsonl":
            return b"\n".join(values) + b"\n"
        return b"[" + b",".join(values) + b"]"
