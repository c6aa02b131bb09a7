"""The entry point of the `conveyor-raft` command.

Commands are imported on demand, so that `--help` and completion are fast. `cli.group` therefore
repeats their one-line help, and a test checks that the copies match.
"""

from __future__ import annotations

import sys
import traceback


def main() -> None:
    """Run the command line."""
    try:
        from conveyor_raft.cli.group import cli  # noqa: PLC0415 - click is an extra
    except ModuleNotFoundError as error:
        if error.name != "click":
            raise
        sys.stderr.write(
            "error: the conveyor-raft command requires the click package\n"
            "next: install conveyor-raft with the `cli` extra\n"
        )
        sys.exit(2)
    try:
        cli(prog_name="conveyor-raft")
    except Exception:  # Report any bug with its own exit code.
        traceback.print_exc()
        sys.stderr.write("error: this is a bug in conveyor-raft; please report it\n")
        sys.exit(70)


if __name__ == "__main__":
    main()
