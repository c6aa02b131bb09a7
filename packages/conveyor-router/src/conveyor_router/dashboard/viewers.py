"""Who looks, and what he may see and do: the same that the routers would let him on the command
line.

Where routers want to know who calls them, a browser brings a pass (`conveyor dashboard` makes it).
Elsewhere whoever works on this machine may do what he may ask of the router beside it; from other
machines one may look at the cluster, but not at records, and change nothing.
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
from conveyor_router.dashboard.looks import Page

_SCHEME, _PASS = "Bearer ", "x-conveyor-pass"
_ADMIN, _LETTERS = "/conveyor.control.v1.RouterAdmin", "/conveyor.control.v1.DeadLetters"
_METHODS = (f"{_ADMIN}/List", f"{_ADMIN}/ClusterStatus", f"{_ADMIN}/PipelineStatus")

ACTIONS: Mapping[str, tuple[str, ...]] = {
    "pause": (f"{_ADMIN}/Get", f"{_ADMIN}/Apply"),
    "resume": (f"{_ADMIN}/Get", f"{_ADMIN}/Apply"),
    "letters": (f"{_LETTERS}/ListGroups", f"{_LETTERS}/Read"),
    "drop": (f"{_LETTERS}/Drop",),
    "redrive": (f"{_LETTERS}/Redrive",),
    "records": ("/conveyor.control.v1.Taps/Tap",),
}
"""What one can do on a pipeline's page, with the calls behind it."""


@dataclass(frozen=True, slots=True)
class Viewer:
    """Somebody who looks; without a bearer he is anybody.

    Attributes:
        credentials: Of this router; None: it asks nobody who he is.
        bearer: Who he has proved to be.
        refusal: Why a viewer without a bearer cannot act; empty: such a viewer can.
    """

    credentials: Credentials | None = None
    bearer: Bearer | None = None
    refusal: str = "the viewer is not authenticated"

    @classmethod
    def of(cls, request: Request, credentials: Credentials | None, *, refusal: str) -> Viewer:
        """Return who sends a request.

        Args:
            request: What the browser sends.
            credentials: Of this router; None: it asks nobody who he is.
            refusal: See the attribute.

        Raises:
            UnauthenticatedError: he has no pass, or none that can be believed.
            DeniedError: he may not look.
        """
        if credentials is None:
            return cls(refusal=refusal)
        # Pages use a header of their own, which leaves `Authorization` to the login of a proxy.
        said, authorization = request.headers.get(_PASS), request.headers.get("authorization", "")
        if said is None and authorization.startswith(_SCHEME):
            said = authorization.removeprefix(_SCHEME)
        if said is None:
            raise UnauthenticatedError("this cluster is secured, and the browser has shown no pass")
        try:
            bearer = bearer_of(said, credentials)
        except ValueError as error:
            raise UnauthenticatedError(str(error)) from None
        for method in _METHODS:
            check_method(bearer.caller.principal, method)
        return cls(credentials, bearer)

    @property
    def principal(self) -> Principal | None:
        """Who he has proved to be; None: nobody in particular."""
        return None if self.bearer is None else self.bearer.caller.principal

    @property
    def name(self) -> str:
        """Who he is, as the audit log says it."""
        return str(self.principal or "somebody")

    @property
    def actions(self) -> list[str]:
        """What he may do on the pages of pipelines that he may see."""
        return [action for action in ACTIONS if not self._refused(action)]

    def check(self, action: str) -> None:
        """Raise unless he may do something.

        Raises:
            DeniedError: saying who may.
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
        """Return the page as this viewer may see it.

        Raises:
            DeniedError: it is another namespace's.
        """
        if self.bearer is None:
            return page
        principal = self.bearer.caller.principal
        if page.kind == "pipeline":
            check_request(principal, PipelineStatusRequest(namespace=page.namespace))
            return page
        request = ListRequest(namespace=page.namespace)
        check_request(principal, request)  # all of them are those of his namespace
        return Page(page.kind, request.namespace)

    @property
    def may_go_on(self) -> bool:
        """Whether he still may look: his pass and his certificate are good."""
        if self.bearer is None or self.credentials is None:
            return True
        distrusted = self.credentials.distrusted(self.bearer.caller)
        return time.time() < self.bearer.until and not distrusted
