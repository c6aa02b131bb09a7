"""Runs the conformance kit on the `http` connectors, against the standard library's HTTP server."""

import hmac
import json
import socket
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from conveyor_connectors.http.sink import HttpSink
from conveyor_connectors.http.source import HttpSource
from conveyor_connectors.testing import PushConformance, SinkConformance, SourceConformance

TOKEN = "the-right-token"


class Api(BaseHTTPRequestHandler):
    """Lists the server's items in pages, and appends those that are posted."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        query = dict(parse_qsl(urlsplit(self.path).query))
        items, start = self.server.items, int(query.get("token", 0))
        items = [one for one in items if one["sequence"] >= int(query.get("since", 0))]
        end = start + (3 if len(items) < 100 else 200)
        page = {"data": items[start:end], "next": str(end) if end < len(items) else None}
        self.respond(200, page)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            posted = json.loads(body)
        except ValueError:
            return self.respond(400, "not JSON")
        key = self.headers["Idempotency-Key"]
        with self.server.lock:
            if self.is_authorized() and not (isinstance(posted, dict) and key in self.server.keys):
                self.server.keys.add(key)
                self.server.items += posted if isinstance(posted, list) else [posted]
        return self.respond(200, "stored")

    def is_authorized(self):
        return self.headers["Authorization"] == f"Bearer {TOKEN}"

    def respond(self, status, value):
        body = json.dumps(value if self.is_authorized() else "unknown token").encode()
        self.send_response(status if self.is_authorized() else 401)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


def serve(place):
    """Start the API, and return the part of the config that leads to it."""
    server = place.data = place.resources.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Api))
    server.items, server.keys, server.lock = [], set(), threading.Lock()
    threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
    place.resources.callback(server.shutdown)
    url = f"http://127.0.0.1:{place.relay(*server.server_address)}/items"
    return {"url": url, "auth": {"token": TOKEN}, "requestTimeout": "5s"}


class Polling(SourceConformance):
    connector = HttpSource

    def create(self, place):
        paging = {"type": "token", "next": "next"}
        return serve(place) | {"records": "data", "key": "id", "paging": paging, **self.settings}

    def seed(self, place, rows):
        for row in rows:
            place.data.items.append(row | {"sequence": len(place.data.items)})

    def seed_unreadable(self, place):
        self.seed(place, [{"name": "no key"}])


class TestPollingWithCursor(Polling):
    promises = ("addresses", "secrets")
    settings = {"interval": "20ms", "cursor": {"field": "sequence", "parameter": "since"}}  # noqa: RUF012


@pytest.mark.long
class TestPollingOnce(Polling):
    promises = ("addresses", "secrets", "bounded")
    settings = {}  # noqa: RUF012


class TestWebhooks(PushConformance):
    connector, promises = HttpSource, ("push", "addresses", "secrets")

    def create(self, place):
        # A socket that is bound but not listening reserves the port, and lets the source bind it.
        holder = place.resources.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{holder.getsockname()[1]}"
        return {"listen": address, "signature": {"secret": TOKEN}}

    def send(self, place, rows):
        body = json.dumps(rows).encode()
        signature = hmac.digest(TOKEN.encode(), body, "sha256").hex()
        with closing(HTTPConnection(place.config["listen"], timeout=self.timeout)) as connection:
            connection.request("POST", "/", body, {"X-Hub-Signature-256": signature})
            with connection.getresponse() as response:
                return response.status == 200


class TestBatchSink(SinkConformance):
    connector, promises = HttpSink, ("addresses", "secrets")

    def create(self, place):
        return serve(place) | {"format": "array"}

    def read(self, place):
        return list(place.data.items)


@pytest.mark.long
class TestIdempotentSink(TestBatchSink):
    promises = ("addresses", "secrets", "idempotent")

    def create(self, place):
        return serve(place) | {"idempotent": True}
