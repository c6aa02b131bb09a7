"""`conveyor connectors check` for RabbitMQ."""

from __future__ import annotations

from conveyor_connectors.connector import Finding
from conveyor_connectors.rabbitmq.connection import RabbitConnection
from conveyor_sdk import Busy


class Checker(RabbitConnection):
    """A connection that neither removes nor adds messages."""

    async def findings(
        self, *, queue: str = "", exchange: str = "", writes: bool = False
    ) -> list[Finding]:
        """Check the login, that the queue or else the exchange exists, and the permission."""
        await self.open()
        found = [Finding("login", "ok", f"{self.broker} accepts the login")]
        subject = f"queue {queue}" if queue else f"exchange {exchange}"
        try:
            if queue:
                state = await self._call(self._channel.queue_declare, queue, passive=True)
                counts = f"ready messages: {state.message_count}, consumers: {state.consumer_count}"
                found.append(Finding(subject, "ok", f"exists ({counts})"))
            elif exchange:
                await self._call(self._channel.exchange_declare, exchange, passive=True)
                found.append(Finding(subject, "ok", "exists"))
            subject = "write permission" if writes else "read permission"
            await (self._try_writing(exchange) if writes else self._try_reading(queue))
            found.append(Finding(subject, "ok", "granted"))
        except Busy as busy:
            problem, _, remedy = busy.reason.rpartition("; ")
            found.append(Finding(subject, "error", problem, remedy))
        finally:
            await self.close()
        return found

    async def _try_reading(self, queue: str) -> None:
        """Request an invalid consumer. The broker checks the permission before the arguments."""
        await self._call(self._channel.basic_qos, prefetch_count=1)
        invalid = {"x-priority": "check"}
        try:
            await self._call(self._channel.basic_consume, queue, lambda *_: None, arguments=invalid)
        except Busy as busy:
            if "PRECONDITION_FAILED" not in busy.reason:
                raise

    async def _try_writing(self, exchange: str) -> None:
        """Publish in a transaction, and roll it back."""
        await self._call(self._channel.tx_select)
        self._channel.basic_publish(exchange, "", b"")
        try:
            await self._call(self._channel.tx_rollback)
        except Busy as busy:
            if "access to topic" not in busy.reason:  # That depends on each record's routing key.
                raise
