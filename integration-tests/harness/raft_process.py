"""One node as a process: commands as JSON lines on standard input, answers on standard output.

    python raft_process.py '{"node_id": 1, ...fields of RaftConfig...}' '["10.0.0.1:7000", ...]'

Its state is a set of registers. Every command has an `id`, and every answer the id of its command.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import sys
from typing import Any

from conveyor_raft import Entry, RaftConfig, RaftError, RaftNode, ReadError, RejectedError

_LINE_BYTES_MAX = 1 << 20


class Registers:
    """`["write", key, value]` and `["cas", key, expected, value]`; both return what was there."""

    def __init__(self) -> None:
        self.state: dict[str, str] = {}

    def apply(self, entry: Entry[list[Any]]) -> str | None:
        """Change one register."""
        kind, key, *rest = entry.command
        before = self.state.get(key)
        if kind == "write" or before == rest[0]:
            self.state[key] = rest[-1]
        return before

    def snapshot(self) -> bytes:
        """Serialize the registers deterministically."""
        return json.dumps(self.state, sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        """Replace everything."""
        self.state = json.loads(data)

    def encode_command(self, command: list[Any]) -> bytes:
        """Return the command as JSON."""
        return json.dumps(command).encode()

    def decode_command(self, data: bytes) -> list[Any]:
        """Return the command."""
        command: list[Any] = json.loads(data)
        return command


def say(**answer: object) -> None:
    """Write a response line."""
    print(json.dumps(answer), flush=True)


async def perform(node: RaftNode[Any, Any, Any], machine: Registers, command: list[Any]) -> Any:
    """Execute a command and return its result."""
    match command:
        case ["read", key, consistency]:
            return await node.read(lambda state: state.get(key), consistency=consistency)
        case ["status"]:
            return {
                "role": node.role.value,
                "term": node.term,
                "applied": node.applied_index,
                "commit": node.commit_index,
                "digest": hashlib.sha256(machine.snapshot()).hexdigest(),
                "statistics": node.statistics(),
            }
        case _:
            return await node.propose(command)


async def obey(node: RaftNode[Any, Any, Any], machine: Registers, line: dict[str, Any]) -> None:
    """Execute a command, and respond with its result, a rejection or an unknown outcome."""
    number = line["id"]
    try:
        say(id=number, result=await perform(node, machine, line["command"]))
    except (RejectedError, ReadError) as error:
        leader = getattr(error, "leader_id", None)
        say(id=number, refused=type(error).__name__, leader=leader)
    except RaftError as error:
        say(id=number, unknown=type(error).__name__)


async def main() -> None:
    """Run the node until standard input ends."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    config = RaftConfig.model_validate_json(sys.argv[1])
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=_LINE_BYTES_MAX)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    machine = Registers()
    async with RaftNode(config, machine, json.loads(sys.argv[2])) as node:
        say(id=0, result="ready")
        async with asyncio.TaskGroup() as group:
            while line := await reader.readline():
                group.create_task(obey(node, machine, json.loads(line)))


asyncio.run(main())
