"""A command-line client for the replicated key-value store."""

import argparse
import asyncio
import sys
import time
from urllib.parse import quote

import aiohttp

ENDPOINTS = "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003"


async def ask(options, method, path, query, body=None):
    """Send a request, retrying on the next node only if it certainly had no effect."""
    deadline, reason = time.monotonic() + options.timeout, "no node was contacted"
    timeout = aiohttp.ClientTimeout(None if path == "/watch" else options.timeout)
    query = {name: str(value) for name, value in query.items() if value is not None}
    async with aiohttp.ClientSession(timeout=timeout) as session:
        while time.monotonic() < deadline:
            for endpoint in options.endpoints.split(","):
                url = f"http://{endpoint}{path}"
                try:
                    async with session.request(method, url, params=query, data=body) as response:
                        if response.status == 503:
                            reason = await response.text()
                            continue
                        async for line in response.content:
                            print(line.decode(errors="replace"), end="", flush=True)
                        print()
                        return 0 if response.ok else 1
                except aiohttp.ClientConnectorError as error:  # The request was never sent.
                    reason = str(error)
                except (aiohttp.ClientError, TimeoutError) as error:
                    print(f"kv.py: outcome unknown: {error or 'no response'}", file=sys.stderr)
                    return 2
            await asyncio.sleep(0.1)
    print(f"kv.py: timed out after {options.timeout:g} s: {reason}", file=sys.stderr)
    return 1


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", default=ENDPOINTS, help="HOST:PORT,... of the nodes")
    parser.add_argument("--timeout", type=float, default=10.0, help="seconds")
    commands = parser.add_subparsers(dest="command", required=True)
    for name in ("get", "put", "delete"):
        commands.add_parser(name).add_argument("key")
    put = commands.choices["put"]
    put.add_argument("value")
    put.add_argument("--expect", help="write only if the key has this value")
    put.add_argument(
        "--absent", action="store_const", const="", help="write only if the key is new"
    )
    put.add_argument("--ttl-ms", type=int, help="expire the key after this many milliseconds")
    for name in ("list", "watch"):
        commands.add_parser(name).add_argument("prefix", nargs="?", default="")
    commands.add_parser("status")
    options = parser.parse_args()
    match options.command:
        case "get":
            request = "GET", f"/keys/{quote(options.key)}", {}
        case "put":
            query = {name: getattr(options, name) for name in ("expect", "absent", "ttl_ms")}
            request = "PUT", f"/keys/{quote(options.key)}", query, options.value.encode()
        case "delete":
            request = "DELETE", f"/keys/{quote(options.key)}", {}
        case "list":
            request = "GET", "/keys", {"prefix": options.prefix}
        case "watch":
            request = "GET", "/watch", {"prefix": options.prefix}
        case "status":
            request = "GET", "/status", {}
    sys.exit(asyncio.run(ask(options, *request)))


if __name__ == "__main__":
    main()
