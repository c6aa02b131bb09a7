"""A sink that stores nothing and rejects every fiftieth record."""

from conveyor_sdk import Reject, run, sink


@sink
def refusing(record: dict) -> None:
    if record["offset"] % 50 == 49:
        raise Reject("the fiftieth")


run()
