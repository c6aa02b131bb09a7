"""A Singer tap that prints the lines of messages.jsonl, with a state after every second line."""

import json
import signal
import sys
from pathlib import Path

options = dict(zip(sys.argv[1::2], sys.argv[2::2], strict=True))
files = {name: json.loads(Path(path).read_text()) for name, path in options.items()}
config, done = files["--config"], files.get("--state", 0)
sys.stderr.write("noise\n" * config.get("noise", 0))
if config["login"]["token"] != "correct-token":
    sys.exit("the token is wrong")
for number, line in enumerate(Path("messages.jsonl").read_text().splitlines()[done:], done + 1):
    if line == "crash":
        sys.stdout.write('{"type": "REC')
        sys.exit("the server is gone")
    if line == "hang":
        signal.pause()
    sys.stdout.write(f"{line}\n")
    if number % 2 == 0:
        sys.stdout.write(json.dumps({"type": "STATE", "value": number}) + "\n")
