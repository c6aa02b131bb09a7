"""Discovers the services of a process as a sidecar does, and runs all checks in order."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial

import grpc
import grpc.aio

from conveyor_grpc.convert.failures import to_control_error
from conveyor_grpc.convert.services import offer_of
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import TokenError, local_token, token_for
from conveyor_sdk.wire.info_pb2 import DescribeRequest, Kind, ServiceDescription
from conveyor_sdk.wire.info_pb2_grpc import ServiceInfoStub
from conveyor_sidecar.discovery.reflection import identify
from conveyor_sidecar.errors import ProbeError, ProbeRejectedError
from conveyor_sidecar.routing.token_channel import with_token
from conveyor_sidecar.service_check.call_checks import CallChecks
from conveyor_sidecar.service_check.lifecycle_checks import check_health, check_shutdown
from conveyor_sidecar.service_check.source_checks import SourceChecks
from conveyor_sidecar.service_check.target import Options, Target
from conveyor_sidecar.service_check.verdicts import (
    Result,
    Skipped,
    Tolerated,
    Violation,
    result_of,
    skip,
)

_USAGE, _NOT_FOUND, _UNAVAILABLE = 2, 3, 4
_STATES = grpc.ChannelConnectivity
_START_S = 10
"""How long a process that is still starting may take to accept a connection."""
_CHANNEL_OPTIONS = {
    "grpc.enable_retries": 0,
    "grpc.min_reconnect_backoff_ms": _START_S * 1000,  # The timeout of a connection attempt.
    "grpc.keepalive_time_ms": 2**31 - 1,  # Most servers disconnect a client that pings often.
}


class CannotCheckError(Exception):
    """No check can run. `exit_code` is the exit status of `conveyor check-service`."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


async def check_process(options: Options) -> AsyncIterator[Result]:
    """Yield the result of each check.

    Raises:
        CannotCheckError: The process is unreachable or lacks the service, or the token is invalid.
    """
    try:
        token = token_for(options.endpoint, local_token(os.environ))
    except TokenError as error:
        raise CannotCheckError(str(error), _USAGE) from None
    async with open_channel(options.endpoint, _CHANNEL_OPTIONS) as plain:
        try:
            await asyncio.wait_for(plain.channel_ready(), min(options.timeout_s, _START_S))
        except TimeoutError:
            raise CannotCheckError(
                f"cannot connect to {options.endpoint}; check that the service is running there, "
                "and serves gRPC without TLS",
                _UNAVAILABLE,
            ) from None
        channel = with_token(plain, lambda: token)
        services: list[ServiceDescription] = []
        yield await result_of("discovery", partial(_discover, channel, options, token, services))
        if not services:
            yield await result_of("services", skip("no service was found"))
            return
        yield await result_of("health", partial(check_health, plain, options))
        gone = skip("the process no longer accepts connections")
        for service in services:
            target = Target(channel, service, options)
            place = target.kind, service.name
            yield await result_of("describe", partial(_check_description, target), *place)
            for name, check in (SourceChecks if target.kind == "source" else CallChecks)(target):
                yield await result_of(name, check if await _connects(plain) else gone, *place)
        if await _connects(plain):
            yield await result_of("shutdown", partial(check_shutdown, channel, options))
        else:
            detail = "the process stopped during the checks"
            yield Result("", "", "shutdown", "failed", detail, "see its log for the cause")


async def _connects(channel: grpc.aio.Channel) -> bool:
    while (state := channel.get_state(try_to_connect=True)) in (_STATES.IDLE, _STATES.CONNECTING):
        await channel.wait_for_state_change(state)
    return state is _STATES.READY


async def _discover(
    channel: grpc.aio.Channel, options: Options, token: str, services: list[ServiceDescription]
) -> str:
    """Add the services that are to be checked to `services`."""
    if options.kind:
        services.append(_undescribed(options.kind, options))
        raise Skipped("--kind declares the service, as a service document does")
    try:
        found = await identify(options.endpoint, round(options.timeout_s * 1000), token=token)
    except ProbeRejectedError as error:
        raise Violation(str(error), "this command also reads CONVEYOR_LOCAL_TOKEN") from None
    except ProbeError as error:
        raise Violation(
            str(error),
            "serve gRPC reflection and a valid ServiceInfo.Describe; for a service that a "
            "document declares with a static endpoint, pass --kind",
        ) from None
    if not found.described:
        services.extend(_undescribed(kind, options) for kind in found.kinds)
        raise Tolerated(
            "the process does not describe itself, so its services are named after the port",
            "serve ServiceInfo.Describe, or declare the service in a service document",
        )
    request = DescribeRequest(accepts_no_partitions=True)
    response = await ServiceInfoStub(channel).Describe(request, timeout=options.timeout_s)
    if response.HasField("connectors"):
        message = f"{options.endpoint} is a connector host; use `conveyor connectors check`"
        raise CannotCheckError(message, _USAGE)
    names = Counter(f"{one.kind} {one.name}" for one in found.services)
    if not names or max(names.values()) > 1:
        listed = ", ".join(names.elements()) or "no service"
        raise Violation(f"Describe lists {listed}", "list each service exactly once")
    services.extend(one for one in response.services if options.service in ("", one.name))
    if not services:
        message = f"{options.endpoint} has no service {options.service}; it has {', '.join(names)}"
        raise CannotCheckError(message, _NOT_FOUND)
    return f"found {', '.join(names)}"


def _undescribed(kind: str, options: Options) -> ServiceDescription:
    return ServiceDescription(name=options.service or kind, kind=Kind.Value(f"KIND_{kind.upper()}"))


async def _check_description(target: Target) -> str:
    described = target.description
    described.version = described.version[:256]  # A sidecar truncates it.
    try:
        offer_of(service_id="check", description=described, endpoint="localhost:1", namespace="")
    except ValueError as error:
        detail = f"the routers would reject the description: {to_control_error(error)}"
        raise Violation(detail, "see ServiceDescription in info.proto for the limits") from None
    if described.takes_ticks and not described.hears_of_end:
        raise Tolerated("takes_ticks has no effect", "also declare hears_of_end")
    if described.hears_early and described.stable_offsets:
        raise Tolerated("hears_early has no effect with stable_offsets", "declare one of them")
    declared = [field.name for field, value in described.ListFields() if value is True]
    return f"declares {', '.join(declared) or 'no guarantees'}"
