"""The dashboard's HTTP routes: static files, event streams and actions.

- `/`: the page. Its scripts and styles are under `/static`.
- `/events/pipelines`: all pipelines.
- `/events/pipelines/NAMESPACE/NAME`: one pipeline, with stages, edges and diagnosis.
- `/events/cluster`: the routers.
- `/events/sidecars`: sidecars and services.
- `/history/NAMESPACE/NAME/PERIOD`: a pipeline's charts for the last `hour` or `day`.
- `/registry/VIEW`: `services`, `groups` or `prometheus`, as JSON for other programs.
- `POST /pipelines/NAMESPACE/NAME/ACTION`: one of `viewers.ACTIONS`.

Streams use server-sent events. Each event is a JSON object with the new and changed items by name,
and `null` for removed items. Long-running actions stream their progress as complete objects.

Security invariants:

- Changing anything or reading records requires a POST that only the dashboard's own page can send
  (`_is_own_page`).
- User content is sent as data and is never rendered to HTML here.
- A request must name the listening host or that of `dashboard.public_url`, so that other websites
  cannot read an unauthenticated dashboard on loopback.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractContextManager, aclosing
from functools import partial
from pathlib import Path

import orjson
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import (
    FileResponse,
    JSONResponse,
    PlainTextResponse,
    RedirectResponse,
    Response,
    StreamingResponse,
)
from starlette.routing import BaseRoute, Mount, Route, Router
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from conveyor_grpc.errors import (
    ConflictError,
    ControlError,
    DeniedError,
    InvalidRequestError,
    NotFoundError,
    RefusedError,
    UnauthenticatedError,
)
from conveyor_grpc.identity.audit_log import recorded
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.principals import Principal
from conveyor_operations.overview.figures import Data
from conveyor_router.dashboard.actions import (
    ActionParameters,
    drop_letters,
    read_letters,
    recent_logs,
    redrive_letters,
    switch,
    watch_records,
)
from conveyor_router.dashboard.delegated_client import DelegatedClient
from conveyor_router.dashboard.exposure import Exposure
from conveyor_router.dashboard.history_data import charts, history_of, manifest
from conveyor_router.dashboard.letter_edits import edit_letter, read_draft
from conveyor_router.dashboard.page_data import encoded
from conveyor_router.dashboard.page_pollers import Page, PagePollers
from conveyor_router.dashboard.registry_view import registry_view
from conveyor_router.dashboard.shared_poller import Items
from conveyor_router.dashboard.viewers import ACTIONS, Viewer
from conveyor_router.history.store import HistoryStore

STATIC = Path(__file__).parent / "static"
BODY_MAX = 256 * 1024

ViewerOf = Callable[[Request], Viewer]

_BEHIND_PROXY = "Behind a reverse proxy, set dashboard.public_url to the URL that browsers use."
_FOREIGN_HOST = f"The dashboard does not serve this host name. {_BEHIND_PROXY}\n"
_FOREIGN_ORIGIN = f"Only a page of this dashboard may send this request. {_BEHIND_PROXY}"

_CALLS = {
    "logs": recent_logs,
    "letters": read_letters,
    "draft": read_draft,
    "drop": drop_letters,
    "edit": edit_letter,
}

_HEADERS = {
    b"content-security-policy": (
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
        b"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"no-referrer",
    b"cache-control": b"no-cache",
}


def application(
    pollers: PagePollers,
    credentials: Credentials | None,
    router: str,
    exposure: Exposure,
    history: HistoryStore,
) -> ASGIApp:
    """Return the dashboard's ASGI application.

    Args:
        pollers: The pollers that supply the pages' data.
        credentials: This router's credentials, or None if authentication is off.
        router: The address of this router's gRPC services.
        exposure: How browsers reach the dashboard.
        history: This router's copy of the history.
    """
    viewer_of = partial(Viewer.of, credentials=credentials, refusal=exposure.anonymous_refusal)
    events = partial(_events, pollers, viewer_of)
    delegate_of = partial(DelegatedClient, router, credentials)
    act = partial(_act, pollers, viewer_of, exposure, delegate_of, history=history)
    routes: list[BaseRoute] = [
        Route("/", _page),
        Route("/events/{kind:str}", events),
        Route("/events/pipelines/{namespace:str}/{name:str}", events),
        Route("/pipelines/{namespace:str}/{name:str}/{action:str}", act, methods=["POST"]),
        Route("/history/{namespace}/{name}/{period}", partial(_charts, history, viewer_of)),
        Route("/registry/{view}", partial(_registry, viewer_of, delegate_of)),
        Mount("/static", StaticFiles(directory=STATIC)),
    ]
    if prefix := exposure.prefix:  # A proxy may either strip the prefix or forward it.
        routes += [
            Route(prefix, RedirectResponse(f"{prefix}/")),
            Mount(prefix, Router(routes, redirect_slashes=False)),
        ]
    app = Starlette(routes=routes, middleware=[Middleware(_SecurityMiddleware, exposure=exposure)])
    app.router.redirect_slashes = False  # Those redirects would bypass a proxy.
    return app


async def _page(request: Request) -> Response:
    return FileResponse(STATIC / "index.html")


async def _events(pollers: PagePollers, viewer_of: ViewerOf, request: Request) -> Response:
    """Respond with a page's event stream, or with an error."""
    page = _requested_page(request.path_params)
    if page is None:
        return JSONResponse({"error": "unknown page"}, 404)
    try:
        viewer = viewer_of(request)
        page = viewer.admitted(page)
    except ControlError as error:
        return _refusal(error)
    return _stream(_changes(pollers, viewer, page))


async def _charts(history: HistoryStore, viewer_of: ViewerOf, request: Request) -> Response:
    """Respond with the data of a pipeline's charts, which needs no leader."""
    path, now_ms = request.path_params, time.time_ns() // 1_000_000
    try:
        viewer_of(request).admitted(Page("pipeline", path["namespace"], path["name"]))
        data = charts(history, f"{path['namespace']}/{path['name']}", path["period"], now_ms)
    except ControlError as error:
        return _refusal(error)
    return Response(orjson.dumps(data), media_type="application/json")


async def _registry(
    viewer_of: ViewerOf,
    delegate_of: Callable[[Principal | None], DelegatedClient],
    request: Request,
) -> Response:
    """Respond with a view of the registry."""
    try:
        delegate = delegate_of(viewer_of(request).principal)
        data = await registry_view(delegate, request.path_params["view"], request.query_params)
    except ControlError as error:
        return _refusal(error)
    return Response(orjson.dumps(data), media_type="application/json")


async def _act(
    pollers: PagePollers,
    viewer_of: ViewerOf,
    exposure: Exposure,
    delegate_of: Callable[[Principal | None], DelegatedClient],
    request: Request,
    *,
    history: HistoryStore,
) -> Response:
    """Run an action on a pipeline on behalf of the viewer."""
    path = request.path_params
    action, pipeline = path["action"], f"{path['namespace']}/{path['name']}"
    if action not in ACTIONS:
        return JSONResponse({"error": "unknown action"}, 404)
    if not _is_own_page(request, exposure):
        return JSONResponse({"error": _FOREIGN_ORIGIN}, 403)
    try:
        viewer = viewer_of(request)
        viewer.admitted(Page("pipeline", path["namespace"], path["name"]))
        viewer.check(action)
        parameters = ActionParameters.of(await _body(request))
        delegate = delegate_of(viewer.principal)
        client = request.client
        address = "" if client is None else f"{client.host}:{client.port}"
        noted = partial(recorded, viewer.name, address, f"dashboard {action}", action)
        match action:
            case "pause" | "resume":
                with noted(f"Pipeline {pipeline}"):
                    data = await switch(delegate, pipeline, enabled=action == "resume")
            case "manifest":
                versions = history_of(history, pipeline).versions
                data = await asyncio.to_thread(manifest, versions, parameters.version)
            case "logs" | "letters" | "draft":
                data = await _CALLS[action](delegate, pipeline, parameters)
            case "drop" | "edit":
                with noted(f"dead letters of {pipeline}"):
                    data = await _CALLS[action](delegate, pipeline, parameters)
            case "redrive":
                going_on = redrive_letters(delegate, pipeline, parameters)
                return _stream(
                    _told(pollers, viewer, going_on, noted(f"dead letters of {pipeline}"))
                )
            case _:
                records = watch_records(delegate, pipeline, parameters)
                return _stream(_told(pollers, viewer, records, noted(f"of {pipeline}")))
        return JSONResponse(data)
    except ControlError as error:
        return _refusal(error)


def _is_own_page(request: Request, exposure: Exposure) -> bool:
    """Return whether a request comes from one of the dashboard's own pages.

    Browsers send the page's origin, and do not let other sites set custom headers.
    """
    headers = request.headers
    origin, host = headers.get("origin", ""), headers.get("host", "")
    return exposure.accepts_origin(origin, host) and "x-conveyor-page" in headers


async def _body(request: Request) -> object:
    """Parse the JSON body of a request.

    Raises:
        InvalidRequestError: The body is too large or is not JSON.
    """
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_MAX:
            raise InvalidRequestError(f"the request body exceeds {BODY_MAX} bytes")
    try:
        return orjson.loads(body or b"{}")
    except orjson.JSONDecodeError as error:
        raise InvalidRequestError(f"the request body is not valid JSON: {error}") from None


_STATUSES: Mapping[type[ControlError], int] = {
    InvalidRequestError: 400,
    UnauthenticatedError: 401,
    DeniedError: 403,
    NotFoundError: 404,
    ConflictError: 409,
    RefusedError: 409,
}


def _refusal(error: ControlError) -> Response:
    return JSONResponse({"error": error.message}, _STATUSES.get(type(error), 503))


def _stream(events: AsyncIterator[bytes]) -> Response:
    unbuffered = {"x-accel-buffering": "no"}  # Otherwise nginx buffers the events.
    return StreamingResponse(events, headers=unbuffered, media_type="text/event-stream")


async def _told(
    pollers: PagePollers,
    viewer: Viewer,
    news: AsyncGenerator[Data],
    noted: AbstractContextManager[None],
) -> AsyncIterator[bytes]:
    """Yield an action's progress events, until it ends or the viewer loses access."""
    try:
        with noted:
            async with aclosing(news):
                async for one in news:
                    yield b"data: %b\n\n" % orjson.dumps(one)
                    if pollers.closed or not viewer.is_valid:
                        return
    except ControlError as error:
        yield b"data: %b\n\n" % orjson.dumps({"error": error.message})


def _requested_page(path: Mapping[str, str]) -> Page | None:
    if "name" in path:
        return Page("pipeline", path["namespace"], path["name"])
    match path["kind"]:
        case "pipelines" | "cluster" | "sidecars" as kind:
            return Page(kind)
    return None


async def _changes(pollers: PagePollers, viewer: Viewer, page: Page) -> AsyncIterator[bytes]:
    """Yield the changes to a page after every poll.

    Empty events are sent too, so the browser can treat silence as a lost connection.
    """
    number = 0
    sent: Items = {}
    you = encoded({"you": {"name": viewer.name, "may": viewer.actions}})
    with pollers.at(page) as poller:
        while viewer.is_valid and not pollers.closed:
            number, seen = await poller.after(number)
            items = {**seen, **you}
            yield b"data: %b\n\n" % _difference(sent, items)
            sent = items


def _difference(before: Items, now: Items) -> bytes:
    changed: dict[str, orjson.Fragment | None] = {
        name: orjson.Fragment(item) for name, item in now.items() if before.get(name) != item
    }
    return orjson.dumps({**changed, **dict.fromkeys(before.keys() - now.keys())})


class _SecurityMiddleware:
    """Adds security headers to every response, and rejects unknown host names."""

    def __init__(self, app: ASGIApp, *, exposure: Exposure) -> None:
        self._app = app
        self._exposure = exposure

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def sending(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *_HEADERS.items()]
            await send(message)

        app = self._app
        if not self._exposure.accepts_host(Headers(scope=scope).get("host", "")):
            app = PlainTextResponse(_FOREIGN_HOST, 400)
        await app(scope, receive, sending)
