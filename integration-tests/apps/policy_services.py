"""Services for the tests of policy status. `KIND` selects them.

`transforms` are two that pass records on. `sink` takes 10 ms per record, is fast while the file
`fast` exists in `FLAGS`, and fails while the file `broken` does.
"""

import os
import time
from pathlib import Path

from conveyor_sdk import run, sink, transform

FLAGS = Path(os.environ["FLAGS"])

if os.environ["KIND"] == "transforms":

    @transform
    def parse(value: dict[str, object]) -> dict[str, object]:
        return value

    @transform
    def score(value: dict[str, object]) -> dict[str, object]:
        return value

else:

    @sink
    def api(value: dict[str, object]) -> None:
        if (FLAGS / "broken").exists():
            raise ConnectionError("the API is down")
        if not (FLAGS / "fast").exists():
            time.sleep(0.01)


run()
