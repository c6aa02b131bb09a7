"""A source of numbers, and a sink with concurrent handlers that posts them to `API_URL`."""

import os
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from conveyor_sdk import Busy, run, sink, source


@source(bounded=True, stable_offsets=True)
async def numbers(resume, ctx):
    for number in range(resume or 0, int(ctx.config["count"])):
        yield number, number


@sink(concurrency=4)
def api(number: int, ctx) -> None:
    try:
        body = f"{ctx.pipeline} {number}".encode()
        build_opener(ProxyHandler({})).open(os.environ["API_URL"], body, timeout=20).close()
    except HTTPError as error:
        raise Busy(
            "429 from the API", after=float(error.headers["Retry-After"]), pause=True
        ) from None


run()
