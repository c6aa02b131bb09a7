"""One node of a replicated key-value store with an HTTP API. See `README.md`."""

import argparse
import asyncio
import contextlib
import json
import signal
import sys
import time

from aiohttp import web

from conveyor_raft import (
    KeyValueCommand,
    KeyValueStateMachine,
    NotLeader,
    PayloadTooLarge,
    RaftConfig,
    RaftError,
    RaftNode,
    UnknownOutcome,
)


class Api:
    """The HTTP API. Any node serves linearizable reads; followers redirect writes."""

    def __init__(self, node, machine):
        self.node, self.machine = node, machine

    def application(self):
        app = web.Application(middlewares=[explain], client_max_size=2**20)
        app.router.add_get("/keys/{key:.+}", self.get)
        app.router.add_put("/keys/{key:.+}", self.put)
        app.router.add_delete("/keys/{key:.+}", self.delete)
        app.router.add_get("/keys", self.list)
        app.router.add_get("/watch", self.watch)
        app.router.add_get("/status", self.status)
        return app

    async def get(self, request):
        key = request.match_info["key"]
        consistency = "local" if "local" in request.query else "linearizable"
        value = await self.node.read(lambda state: state.get(key), consistency=consistency)
        return answer(404, f"key {key!r} not found") if value is None else web.Response(body=value)

    async def put(self, request):
        key, value, query = request.match_info["key"], await request.read(), request.query
        ttl_ms = int(query.get("ttl_ms", 0))
        if "expect" not in query and "absent" not in query:
            await self.node.propose(KeyValueCommand.put(key, value, ttl_ms=ttl_ms))
            return answer(200)
        expected = query["expect"].encode() if "expect" in query else None
        command = KeyValueCommand.compare_and_set(key, expected, value, ttl_ms=ttl_ms)
        found = (await self.node.propose(command)).previous
        return answer(200) if found == expected else answer(409, f"the current value is {found!r}")

    async def delete(self, request):
        key = request.match_info["key"]
        result = await self.node.propose(KeyValueCommand.delete(key))
        return answer(200) if result.changed else answer(404, f"key {key!r} not found")

    async def list(self, request):
        prefix, limit = request.query.get("prefix", ""), int(request.query.get("limit", 1000))
        pairs = await self.node.read(lambda state: state.prefix(prefix, limit=limit))
        return web.json_response({key: text(value) for key, value in pairs})

    async def watch(self, request):
        response = web.StreamResponse()
        await response.prepare(request)
        async for key, value in self.machine.watch_prefix(request.query.get("prefix", "")):
            await response.write(json.dumps({key: text(value)}).encode() + b"\n")
        return response

    async def status(self, request):
        names = ("node_id", "leader_id", "term", "commit_index", "applied_index")
        status = {name: getattr(self.node, name) for name in names}
        return web.json_response({"role": self.node.role.value, **status})

    async def expire(self):
        """Propose an expiry when a key is due, since only writes advance the log's clock."""
        while True:
            await asyncio.sleep(0.2)
            due_ms = (await self.node.state()).next_expiry_ms
            if self.node.is_leader and due_ms is not None and due_ms <= time.time() * 1000:
                with contextlib.suppress(RaftError):
                    await self.node.propose(KeyValueCommand.expire())


@web.middleware
async def explain(request, handler):
    """Map Raft errors to a redirect (307), a retry (503) or an unknown outcome (504)."""
    try:
        return await handler(request)
    except NotLeader as error:
        if error.leader_client_address is None:
            return answer(503, error)
        raise web.HTTPTemporaryRedirect(
            f"http://{error.leader_client_address}{request.rel_url}"
        ) from error
    except UnknownOutcome as error:
        return answer(504, error)
    except (PayloadTooLarge, ValueError) as error:
        return answer(400, error)
    except RaftError as error:
        return answer(503 if error.retry_safe else 500, error)


def answer(status, error=None):
    return web.json_response({} if error is None else {"error": str(error)}, status=status)


def text(value):
    return None if value is None else value.decode(errors="replace")


async def serve(options):
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    config = RaftConfig(
        node_id=options.id,
        data_dir=options.data,
        client_address=options.http,
        election_timeout_min_ms=500,  # All three nodes share one host's cores.
        election_timeout_max_ms=1000,
        heartbeat_interval_ms=100,
    )
    machine = KeyValueStateMachine()
    async with RaftNode(config, machine, options.peers) as node:
        api = Api(node, machine)
        runner = web.AppRunner(api.application(), access_log=None, shutdown_timeout=2.0)
        await runner.setup()
        host, _, port = options.http.rpartition(":")
        await web.TCPSite(runner, host, int(port)).start()
        print(f"node {options.id} serves http://{options.http}", flush=True)
        waits = [asyncio.create_task(one) for one in (stop.wait(), node.wait_stopped())]
        waits.append(asyncio.create_task(api.expire()))
        done, rest = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for one in rest:
            one.cancel()
        await runner.cleanup()  # Stop accepting requests before the node transfers leadership.
        for one in done:
            one.result()


def peer(pair):
    node_id, _, address = pair.partition("=")
    return int(node_id), address


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--id", type=int, required=True, help="this node's ID, as in --peers")
parser.add_argument("--http", default="127.0.0.1:8001", help="the address to serve HTTP on")
parser.add_argument("--data", required=True, help="this node's data directory")
parser.add_argument(
    "--peers", type=peer, nargs="+", required=True, help="ID=HOST:PORT of each node"
)

if __name__ == "__main__":
    try:
        asyncio.run(serve(parser.parse_args()))
    except (RaftError, OSError, ValueError) as error:
        sys.exit(f"server.py: {error}")
