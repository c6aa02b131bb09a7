"""`conveyor connectors check` for RabbitMQ."""

from __future__ import annotations

from conveyor_connectors.connector import Finding
from conveyor_connectors.rabbitmq.connection import RabbitConnection
from conveyor_sdk import Busy


class Checker(RabbitConnection):
    """A connection that neither consumes nor publishes."""

    async def findings(self, *, queue: str = "", exchange: str = "") -> list[Finding]:
        """Check the login, and that the queue or else the exchange exists, if one is named."""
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
        except Busy as busy:
            problem, _, remedy = busy.reason.rpartition("; ")
            found.append(Finding(subject, "error", problem, remedy))
        finally:
            await self.close()
        return found
