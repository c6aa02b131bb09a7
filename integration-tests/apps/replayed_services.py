"""Services whose records are replayed and redriven. They work in the directory $WORK."""

import os
from pathlib import Path

from conveyor_sdk import Busy, Context, Reject, run, sink, source, transform
from conveyor_sdk.databases import ObjectDatabase, SqliteDatabase
from conveyor_sdk.state import State

WORK = Path(os.environ["WORK"])
FIXED = WORK / "fixed"
FILES = [f"{number}.csv" for number in range(int(os.environ.get("FILES", "1")))]
table = SqliteDatabase(WORK / "out.sqlite")


def fail_until_fixed(number: int, ctx: Context) -> None:
    """Record 0 stays in flight, so the position is not committed past the dead letters."""
    if "bug" in ctx.config and not FIXED.exists():
        raise Busy("in flight", after=0.2) if number == 0 else Reject("a bug")


@source(stable_offsets=True, bounded=True)
async def numbers(resume):
    for number in range(resume or 0, 10):
        yield number, number


@transform
def checked(number: int, ctx: Context):
    fail_until_fixed(number, ctx)
    return number


@transform(database=table)
def counted(number: int, state: State, ctx: Context):
    fail_until_fixed(number, ctx)
    state.values("counts").add({"all": 1})
    return {"number": number, "rank": state.values("counts")["all"]}


@sink(database=table)
def rows(row: dict, db, ctx: Context):
    fail_until_fixed(row["number"], ctx)
    db.execute("CREATE TABLE IF NOT EXISTS rows (pipeline, number, rank)")
    db.execute("INSERT INTO rows VALUES (?, ?, ?)", (ctx.pipeline, row["number"], row["rank"]))


@source
async def signups(resume):
    for number in range(resume or 0, 3):
        yield f"user-{number}", number + 1


@transform(database=table)
def once(user: str, state: State):
    seen = state.values("seen")
    if seen.get(user):
        return None
    seen[user] = True
    return user


@sink
def welcome(user: str):
    if not FIXED.exists():
        (WORK / f"waiting-{user}").touch()
        raise Busy("the mail server is down", after=0.2)
    with (WORK / "welcomed.txt").open("a") as file:
        print(user, file=file)


@source(partitions=FILES, stable_offsets=True, bounded=True)
async def files(partition, resume):
    if not resume:
        yield partition, 0


@transform
def split(name: str, ctx: Context):
    for line in range(int(ctx.config["lines"])):
        yield f"{name}:{line}"


@sink(database=table)
def lines(batch: list[str], db):
    db.execute("CREATE TABLE IF NOT EXISTS lines (line)")
    db.executemany("INSERT INTO lines VALUES (?)", [(line,) for line in batch])


@sink(database=ObjectDatabase(WORK / "objects"))
def objects(line: str, db):
    db.write(line, "lines.txt")


run()
