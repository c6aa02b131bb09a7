"""The program that `conveyor check-service` starts, because the CLI cannot import the sidecar.

It reads `Options` as JSON from standard input, and prints each `Result` as a line of JSON. If no
check can run, the only line has `error` and the command's `exit_code`.
"""

import asyncio
import json
import sys
from contextlib import suppress
from dataclasses import asdict

from conveyor_sidecar.service_check.process_checks import CannotCheckError, check_process
from conveyor_sidecar.service_check.target import Options


def _print(line: dict[str, object]) -> None:
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


async def _main(options: Options) -> None:
    try:
        async for result in check_process(options):
            _print(asdict(result))
    except CannotCheckError as error:
        _print({"error": str(error), "exit_code": error.exit_code})


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(_main(Options(**json.load(sys.stdin))))
