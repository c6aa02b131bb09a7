"""The outcomes of a check. A check returns what it observed, or raises a `Finding`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc.aio

from conveyor_sidecar.routing.services.call_failures import Status, may_be_lost, may_lack_method

Check = Callable[[], Awaitable[str]]


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one check. `kind` and `service` are empty for a check of the whole process."""

    kind: str
    service: str
    check: str
    verdict: str
    detail: str
    remedy: str = ""


class Finding(Exception):  # noqa: N818 - not every finding is an error
    """Why a check did not pass, and what to do about it."""

    verdict: str

    def __init__(self, detail: str, remedy: str = "") -> None:
        super().__init__(detail)
        self.remedy = remedy


class Violation(Finding):
    """A sidecar would reject this behavior, or it would stall a pipeline or corrupt its results."""

    verdict = "failed"


class Tolerated(Finding):
    """A sidecar works with this behavior, but more slowly or with weaker guarantees."""

    verdict = "warning"


class Skipped(Finding):
    """The check cannot run, or it needs the user's permission."""

    verdict = "skipped"


def skip(reason: str, remedy: str = "") -> Check:
    """Return a check that is always skipped."""

    async def check() -> str:
        raise Skipped(reason, remedy)

    return check


async def result_of(name: str, check: Check, kind: str = "", service: str = "") -> Result:
    """Run a check. A gRPC error that the check does not handle is a violation."""
    try:
        return Result(kind, service, name, "passed", await check())
    except grpc.aio.AioRpcError as error:
        status = Status.of(error)
        return Result(kind, service, name, "failed", f"the call failed: {status}", _remedy(status))
    except Finding as found:
        return Result(kind, service, name, found.verdict, str(found), found.remedy)


def _remedy(status: Status) -> str:
    if may_be_lost(status):
        return "the process has probably crashed; see its log, and catch errors in the handler"
    if may_lack_method(status):
        return "register the gRPC service of this kind, including its unary method if it has one"
    if status.code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return "respond within Call.timeout; if the service is only slow, raise --timeout"
    return "see the service's log; if it needs a config, pass --config"
