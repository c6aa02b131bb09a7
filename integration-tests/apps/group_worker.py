"""A group member that counts up in each partition, and appends every step to a shared file."""

import contextlib
import signal
import sys
import threading
from pathlib import Path

from conveyor_operations import UnavailableError
from conveyor_operations.registry import FencedError, Registry


def main(routers: str, name: str, journal: str) -> None:
    """Work until SIGTERM. The client is left open, to be closed at exit."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    registry = Registry(routers)
    registry.register("worker", "127.0.0.1:1", service_id=name, lease=3)
    member = registry.join("counters", 6, name=name, lease=8)
    with Path(journal).open("ab", buffering=0) as steps:
        while not stopping.is_set():
            assignment = member.poll(timeout=0.05)
            offsets = {one: (offset or 0) + 1 for one, offset in assignment.partitions.items()}
            with contextlib.suppress(FencedError, UnavailableError):
                for partition, offset in offsets.items():
                    steps.write(f"worked {name} {partition} {offset}\n".encode())
                member.commit(offsets)
                for partition, offset in offsets.items():
                    steps.write(f"committed {name} {partition} {offset}\n".encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
