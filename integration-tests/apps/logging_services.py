"""A source, a threaded transform and an async sink that log what they do."""

import logging

from conveyor_sdk import Context, run, sink, source, transform

log = logging.getLogger("shop")
passwords = set()


@source(bounded=True)
async def orders(resume: int | None):
    log.info("opening")
    for number in range(resume or 0, 3):
        yield number, number + 1


@transform
def priced(number: int, ctx: Context) -> int:
    passwords.add(ctx.config["password"])
    log.warning("order %d, password %s\x1b[2J", number, ctx.config.get("password"))
    return 12 // (number + ctx.attempt - 1)


@sink
async def stored(batch: list[int], ctx: Context) -> None:
    ctx.log.info("stored for %s with %s", ctx.pipeline, passwords)


run()
