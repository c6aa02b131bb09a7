"""Authenticates the callers of a server and exposes their identity to handlers.

The interceptor runs inside the standard Conveyor interceptor, which maps its errors, and covers all
kinds of methods, including bidirectional streams. A router may call on behalf of a user, as it does
for the dashboard. The call then has that user's permissions, and the user's name in the audit log.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

import grpc

from conveyor_grpc.errors import ControlError, DeniedError, UnauthenticatedError
from conveyor_grpc.identity.access import check_method, check_process, check_request
from conveyor_grpc.identity.audit_log import audited
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.interceptors import Context, WrappingInterceptor, abort

if TYPE_CHECKING:  # Plaintext servers should not have to import `cryptography`.
    from conveyor_grpc.identity.credentials import Caller, Credentials

_FIRST_WRITE_S = 1.0

_caller: ContextVar[Principal | None] = ContextVar("conveyor caller", default=None)
_PLAINTEXT = [b"insecure"]
FOR_KEY = "conveyor-for"
"""The metadata key with which a router names the user that it calls for, by URI path."""
_USERS = frozenset({Role.OPERATOR, Role.READER})


def caller() -> Principal | None:
    """Return the caller of the current call, or None if callers are not authenticated."""
    return _caller.get()


def _effective_principal(caller: Principal, context: Context) -> Principal:
    """Return the effective principal: the caller, or the user that a router calls for.

    Raises:
        ValueError: A router named a principal that is not a user.
    """
    if caller.role is not Role.ROUTER:
        return caller
    for key, value in context.invocation_metadata() or ():
        if key == FOR_KEY:
            named = Principal.of_path(str(value))
            if named is None or named.role not in _USERS:
                raise ValueError(
                    f"{caller} may act only on behalf of users, not {str(value)!r:.200}"
                )
            return named
    return caller


class CallerInterceptor(WrappingInterceptor):
    """Authenticates callers and applies `access`. A sidecar also rejects other namespaces.

    Args:
        credentials: This process's credentials.
        loopback_is_open: The server accepts plaintext on loopback. Such callers are local processes
            and are not authenticated.
    """

    def __init__(self, credentials: Credentials, *, loopback_is_open: bool = False) -> None:
        super().__init__()
        self._credentials = credentials
        self._loopback_is_open = loopback_is_open

    def _check(self, method: str, context: Context) -> tuple[Caller, Principal] | None:
        """Return the caller and the effective principal, or None for a local plaintext caller.

        Raises:
            UnauthenticatedError: The caller does not belong to this cluster.
            DeniedError: The caller may not call this method.
        """
        known = context.auth_context()
        if self._loopback_is_open and known.get("transport_security_type") == _PLAINTEXT:
            return None
        try:
            found = self._credentials.caller(known)
            who = _effective_principal(found.principal, context)
        except ValueError as error:
            raise UnauthenticatedError(str(error)) from None
        check_method(who, method)
        check_process(who, method, self._credentials.principal)
        own = self._credentials.principal.namespace
        if own and who.namespace not in {"", own}:
            raise DeniedError(f"{who} has no access to the namespace {own!r}")
        return found, who

    @asynccontextmanager
    async def _admitted(self, method: str, request: Any, context: Context) -> AsyncIterator[None]:
        """Admit or reject a call, and abort it later if its certificate becomes invalid."""
        try:
            checked = self._check(method, context)
            if checked is not None:
                check_request(checked[1], request)
        except ControlError as error:
            await abort(context, error)
        if checked is None:
            yield
            return
        found, who = checked
        _caller.set(who)
        loop, credentials = asyncio.get_running_loop(), self._credentials
        limit = asyncio.timeout(credentials.left_s(found))

        def look() -> None:
            if credentials.distrusted(found):
                limit.reschedule(loop.time())

        try:
            async with limit:
                with (
                    credentials.watched(look),
                    audited(who, context.peer(), method, request),
                ):
                    yield
        except TimeoutError:
            if not limit.expired():
                raise
            reason = credentials.distrusted(found) or "the certificate has expired"
            await abort(context, UnauthenticatedError(reason))

    def wrap(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """Wrap a handler with the access check."""
        name = f"{'stream' if handler.request_streaming else 'unary'}_" + (
            "stream" if handler.response_streaming else "unary"
        )
        inner: Any = getattr(handler, name)

        async def answer(request: Any, context: Context) -> Any:
            async with self._admitted(method, request, context):
                return await inner(request, context)

        async def stream(request: Any, context: Context) -> None:
            # Write instead of yielding. A timeout must be raised here and not inside gRPC, which
            # would leave the caller without a status.
            async with self._admitted(method, request, context):
                has_started = False
                async for message in inner(request, context):
                    await (context.write(message) if has_started else _start(context, message))
                    has_started = True

        streams = handler.response_streaming and not inspect.iscoroutinefunction(inner)
        make: Any = getattr(grpc, f"{name}_rpc_method_handler")
        return make(  # type: ignore[no-any-return]
            stream if streams else answer, handler.request_deserializer, handler.response_serializer
        )


async def _start(context: Context, message: Any) -> None:
    """Write a stream's first message, and let that write finish even if this is cancelled.

    Otherwise gRPC tries to send the headers again with the status, and the caller gets no status.
    """
    writing = asyncio.ensure_future(context.write(message))
    try:
        await asyncio.shield(writing)
    except asyncio.CancelledError:
        with suppress(Exception):
            await asyncio.wait_for(writing, _FIRST_WRITE_S)
        raise
