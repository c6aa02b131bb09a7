"""An application that pushes each line of its input to the local sidecar."""

import asyncio
import json
import sys

from conveyor_sdk import PushClient


async def main() -> None:
    async with PushClient("orders") as orders:
        for line in sys.stdin:
            await orders.push(json.loads(line))
            print("in the journal:", line.strip(), flush=True)


asyncio.run(main())
