"""Authenticates and authorizes dashboard users, with the same permissions as in the CLI.

In a secured cluster the browser presents a pass from `conveyor dashboard`. Otherwise, a dashboard
on loopback allows everything, as the router's own port does. From other machines, users can view
the cluster but cannot see records or change anything.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass

from starlette.requests import Request

from conveyor_grpc.errors import DeniedError, UnauthenticatedError
from conveyor_grpc.identity.access import check_method, check_request
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.passes import Bearer, bearer_of
from conveyor_grpc.identity.principals import Principal
from conveyor_grpc.wire.admin_pb2 import ListRequest, PipelineStatusRequest
from conveyor_router.dashboard.page_pollers import Page

_SCHEME, _PASS = "Bearer ", "x-conveyor-pass"
_ADMIN, _LETTERS = "/conveyor.control.v1.RouterAdmin", "/conveyor.control.v1.DeadLetters"
_METHODS = (f"{_ADMIN}/List", f"{_ADMIN}/ClusterStatus", f"{_ADMIN}/PipelineStatus")

ACTIONS: Mapping[str, tuple[str, ...]] = {
    "pause": (f"{_ADMIN}/Get", f"{_ADMIN}/Apply"),
    "resume": (f"{_ADMIN}/Get", f"{_ADMIN}/Apply"),
    "letters": (f"{_LETTERS}/ListGroups", f"{_LETTERS}/Read"),
    "draft": (f"{_LETTERS}/Read",),
    "edit": (f"{_LETTERS}/Read", f"{_LETTERS}/Edit"),
    "drop": (f"{_LETTERS}/Drop",),
    "redrive": (f"{_LETTERS}/Redrive",),
    "records": ("/conveyor.control.v1.Taps/Tap",),
    "logs": ("/conveyor.control.v1.StageLogs/ReadLogs",),
    "manifest": (f"{_ADMIN}/Get",),
}
"""The actions on a pipeline's page, and the RPCs that each requires permission for."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """A dashboard user, who is anonymous if there is no bearer.

    Attributes:
        credentials: This router's credentials, or None if authentication is off.
        bearer: The user's verified identity.
        refusal: Why an anonymous viewer may not run actions. Empty if that is allowed.
    """

    credentials: Credentials | None = None
    bearer: Bearer | None = None
    refusal: str = "the viewer is not authenticated"

    @classmethod
    def of(cls, request: Request, credentials: Credentials | None, *, refusal: str) -> Viewer:
        """Authenticate a request.

        Args:
            request: The browser's request.
            credentials: This router's credentials, or None if authentication is off.
            refusal: See the attribute.

        Raises:
            UnauthenticatedError: The pass is missing or invalid.
            DeniedError: The user may not view the cluster.
        """
        if credentials is None:
            return cls(refusal=refusal)
        # Pages use a header of their own, which leaves `Authorization` to the login of a proxy.
        said, authorization = request.headers.get(_PASS), request.headers.get("authorization", "")
        if said is None and authorization.startswith(_SCHEME):
            said = authorization.removeprefix(_SCHEME)
        if said is None:
            raise UnauthenticatedError(
                "this cluster requires authentication, and the browser sent no pass"
            )
        try:
            bearer = bearer_of(said, credentials)
        except ValueError as error:
            raise UnauthenticatedError(str(error)) from None
        for method in _METHODS:
            check_method(bearer.caller.principal, method)
        return cls(credentials, bearer)

    @property
    def principal(self) -> Principal | None:
        """The viewer's principal, or None if the viewer is anonymous."""
        return None if self.bearer is None else self.bearer.caller.principal

    @property
    def name(self) -> str:
        """The viewer's name in the audit log."""
        return str(self.principal or "anonymous")

    @property
    def actions(self) -> list[str]:
        """The actions that the viewer may run on visible pipelines."""
        return [action for action in ACTIONS if not self._refused(action)]

    def check(self, action: str) -> None:
        """Check that the viewer may run an action.

        Raises:
            DeniedError: The viewer may not. The message lists the allowed roles.
        """
        if reason := self._refused(action):
            raise DeniedError(reason)

    def _refused(self, action: str) -> str:
        if self.bearer is None:
            return self.refusal
        try:
            for method in ACTIONS[action]:
                check_method(self.bearer.caller.principal, method)
        except DeniedError as error:
            return error.message
        return ""

    def admitted(self, page: Page) -> Page:
        """Return the page, narrowed to the viewer's namespace.

        Raises:
            DeniedError: The page belongs to another namespace.
        """
        if self.bearer is None:
            return page
        principal = self.bearer.caller.principal
        if page.kind == "pipeline":
            check_request(principal, PipelineStatusRequest(namespace=page.namespace))
            return page
        request = ListRequest(namespace=page.namespace)
        check_request(principal, request)  # This narrows "all" to the viewer's namespace.
        return Page(page.kind, request.namespace)

    @property
    def is_valid(self) -> bool:
        """Whether the viewer's pass and certificate are still valid."""
        if self.bearer is None or self.credentials is None:
            return True
        distrusted = self.credentials.distrusted(self.bearer.caller)
        return time.time() < self.bearer.until and not distrusted
