"""The dashboard's requests: files that never change, streams of what does, and what one can do.

| | |
|---|---|
| `/` | the page; its scripts and styles lie under `/static` |
| `/events/pipelines` | all pipelines |
| `/events/pipelines/NAMESPACE/NAME` | one, with stages, edges and the reason why it is stuck |
| `/events/cluster` | the routers |
| `/events/sidecars` | sidecars and services |
| `POST /pipelines/NAMESPACE/NAME/ACTION` | one of `viewers.ACTIONS` |

A stream is one of server-sent events. Each has the items that are new or have changed since the one
before, as a JSON object by their names; `null` stands for what is gone. What an action tells while
it goes on is a stream, too, of whole objects.

Rules kept: nothing is changed, and no record is shown, but by a POST that only a page of this
dashboard can send (`_is_own_page`). What users have written is sent as data, and no page is made of
it here. Where nobody has to prove who he is, a page of somebody else's cannot ask either (a request
has to name the host that listens, or that of `dashboard.public_url`), so that no web site reads
what loopback protects.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractContextManager, aclosing, nullcontext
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
    Asked,
    drop_letters,
    read_letters,
    redrive_letters,
    switch,
    watch_records,
)
from conveyor_router.dashboard.deputy import Deputy
from conveyor_router.dashboard.exposure import Exposure
from conveyor_router.dashboard.looks import Looks, Page
from conveyor_router.dashboard.page_data import encoded
from conveyor_router.dashboard.shared_look import Items
from conveyor_router.dashboard.viewers import ACTIONS, Viewer

STATIC = Path(__file__).parent / "static"
BODY_MAX = 256 * 1024

ViewerOf = Callable[[Request], Viewer]

_BEHIND_PROXY = "Behind a reverse proxy, set dashboard.public_url to the address in the browser."
_FOREIGN_HOST = f"The dashboard does not serve this host name. {_BEHIND_PROXY}\n"
_FOREIGN_ORIGIN = f"Only a page of this dashboard may send this request. {_BEHIND_PROXY}"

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
    looks: Looks, credentials: Credentials | None, router: str, exposure: Exposure
) -> ASGIApp:
    """Return the dashboard.

    Args:
        looks: What it shows.
        credentials: Of this router; None: it asks nobody who he is.
        router: The address of this router's services.
        exposure: How browsers reach it.
    """
    viewer_of = partial(Viewer.of, credentials=credentials, refusal=exposure.anonymous_refusal)
    events = partial(_events, looks, viewer_of)
    act = partial(_act, looks, viewer_of, exposure, partial(Deputy, router, credentials))
    routes: list[BaseRoute] = [
        Route("/", _page),
        Route("/events/{kind:str}", events),
        Route("/events/pipelines/{namespace:str}/{name:str}", events),
        Route("/pipelines/{namespace:str}/{name:str}/{action:str}", act, methods=["POST"]),
        Mount("/static", StaticFiles(directory=STATIC)),
    ]
    if prefix := exposure.prefix:  # a proxy may strip it, or pass it on
        routes += [
            Route(prefix, RedirectResponse(f"{prefix}/")),
            Mount(prefix, Router(routes, redirect_slashes=False)),
        ]
    app = Starlette(routes=routes, middleware=[Middleware(_Protected, exposure=exposure)])
    app.router.redirect_slashes = False  # those redirects would lead past a proxy
    return app


async def _page(request: Request) -> Response:
    return FileResponse(STATIC / "index.html")


async def _events(looks: Looks, viewer_of: ViewerOf, request: Request) -> Response:
    """Answer with a stream, or say why there is none."""
    page = _asked(request.path_params)
    if page is None:
        return JSONResponse({"error": "there is no such page"}, 404)
    try:
        viewer = viewer_of(request)
        page = viewer.admitted(page)
    except ControlError as error:
        return _refusal(error)
    return _stream(_changes(looks, viewer, page))


async def _act(
    looks: Looks,
    viewer_of: ViewerOf,
    exposure: Exposure,
    deputy_of: Callable[[Principal | None], Deputy],
    request: Request,
) -> Response:
    """Do something with a pipeline, in the name of whoever looks at it."""
    path = request.path_params
    action, pipeline = path["action"], f"{path['namespace']}/{path['name']}"
    if action not in ACTIONS:
        return JSONResponse({"error": "there is no such action"}, 404)
    if not _is_own_page(request, exposure):
        return JSONResponse({"error": _FOREIGN_ORIGIN}, 403)
    try:
        viewer = viewer_of(request)
        viewer.admitted(Page("pipeline", path["namespace"], path["name"]))
        viewer.check(action)
        asked = Asked.of(await _body(request))
        deputy = deputy_of(viewer.principal)
        client = request.client
        address = "" if client is None else f"{client.host}:{client.port}"
        noted = partial(recorded, viewer.name, address, f"dashboard {action}", action)
        match action:
            case "pause" | "resume":
                with noted(f"Pipeline {pipeline}"):
                    return JSONResponse(await switch(deputy, pipeline, enabled=action == "resume"))
            case "letters":
                return JSONResponse(await read_letters(deputy, pipeline, asked))
            case "drop":
                with noted(f"dead letters of {pipeline}"):
                    return JSONResponse(await drop_letters(deputy, pipeline, asked))
            case "redrive":
                going_on = redrive_letters(deputy, pipeline, asked)
                return _stream(_told(looks, viewer, going_on, noted(f"dead letters of {pipeline}")))
        return _stream(_told(looks, viewer, watch_records(deputy, pipeline, asked), nullcontext()))
    except ControlError as error:
        return _refusal(error)


def _is_own_page(request: Request, exposure: Exposure) -> bool:
    """Whether a page of this dashboard sends a request.

    Browsers tell from where a page is, and let one of another site send no header of its own.
    """
    headers = request.headers
    origin, host = headers.get("origin", ""), headers.get("host", "")
    return exposure.accepts_origin(origin, host) and "x-conveyor-page" in headers


async def _body(request: Request) -> object:
    """Return what a request says.

    Raises:
        InvalidRequestError: it is too long, or no JSON.
    """
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_MAX:
            raise InvalidRequestError(f"the request has more than {BODY_MAX} bytes")
    try:
        return orjson.loads(body or b"{}")
    except orjson.JSONDecodeError as error:
        raise InvalidRequestError(f"the request is no JSON: {error}") from None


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
    unbuffered = {"x-accel-buffering": "no"}  # or nginx holds events back until its buffer is full
    return StreamingResponse(events, headers=unbuffered, media_type="text/event-stream")


async def _told(
    looks: Looks, viewer: Viewer, news: AsyncGenerator[Data], noted: AbstractContextManager[None]
) -> AsyncIterator[bytes]:
    """Yield what an action tells, until it ends or its viewer has no rights any more."""
    try:
        with noted:
            async with aclosing(news):
                async for one in news:
                    yield b"data: %b\n\n" % orjson.dumps(one)
                    if looks.closed or not viewer.may_go_on:
                        return
    except ControlError as error:
        yield b"data: %b\n\n" % orjson.dumps({"error": error.message})


def _asked(path: Mapping[str, str]) -> Page | None:
    if "name" in path:
        return Page("pipeline", path["namespace"], path["name"])
    match path["kind"]:
        case "pipelines" | "cluster" | "sidecars" as kind:
            return Page(kind)
    return None


async def _changes(looks: Looks, viewer: Viewer, page: Page) -> AsyncIterator[bytes]:
    """Yield what changes on a page; something comes with every look, so that silence means one
    thing.
    """
    number = 0
    sent: Items = {}
    you = encoded({"you": {"name": viewer.name, "may": viewer.actions}})
    with looks.at(page) as look:
        while viewer.may_go_on and not looks.closed:
            number, seen = await look.after(number)
            items = {**seen, **you}
            yield b"data: %b\n\n" % _difference(sent, items)
            sent = items


def _difference(before: Items, now: Items) -> bytes:
    changed: dict[str, orjson.Fragment | None] = {
        name: orjson.Fragment(item) for name, item in now.items() if before.get(name) != item
    }
    return orjson.dumps({**changed, **dict.fromkeys(before.keys() - now.keys())})


class _Protected:
    """Adds to every answer what browsers have to keep to, and refuses what another site's name led
    here.
    """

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
