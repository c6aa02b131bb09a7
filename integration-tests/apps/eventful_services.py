"""A source that yields every kind of event, and a sink with `at_end`. Files control both."""

import asyncio
import sys
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Advance, Backlog, Busy, Context, Record, Unreadable, run, sink, source

DIRECTORY = Path(sys.argv[1])
TOPIC = (DIRECTORY / "topic").read_text()


def log(line: str) -> None:
    with (DIRECTORY / "log").open("a") as file:
        print(line, file=file)


@source(bounded=True, origin=TOPIC)
async def events(resume: int | None, ctx: Context) -> AsyncGenerator[object, None]:
    log(f"opened {TOPIC} at {resume}")
    if resume is None:
        yield b"good", 1
        yield Unreadable(Record(b"\xffbad", key=b"k"), "not Avro"), 2
        yield Advance(3)
    yield Backlog(1234)
    while not (DIRECTORY / "finish").exists():
        await asyncio.sleep(0.05)
    yield Advance(4)


@events.ended
def acknowledge(position: int, ctx: Context) -> None:
    log(f"ended {position}, incarnation known: {ctx.incarnation > 0}")


@sink
def store(record: Record[bytes]) -> None:
    log(f"wrote {record.value!r} {record.key!r}")


@store.at_end
def close() -> None:
    if not (DIRECTORY / "close").exists():
        log("cannot close")
        raise Busy("the last file cannot be closed yet", after=0.1)
    log("closed")


if __name__ == "__main__":
    run()
