"""The programs and commands of the web guide form one cluster, which survives `kill -9`."""

from __future__ import annotations

import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes
GUIDE = (Path(__file__).parents[4] / "docs" / "raft-web.md").read_text()
FILES = re.compile(r"```python\n# (\S+)\n(.*?)```", re.DOTALL)


@pytest.mark.long
def test_the_synchronous_program(tmp_path):
    command = [sys.executable, "-c", dict(FILES.findall(GUIDE))["script.py"]]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60) == "b'green'\n"


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return value


class Server:
    """One of the guide's servers, and the responses that its clients got."""

    def __init__(self, directory, node_id, command):
        self.directory, self.node_id, self.command = directory, node_id, command
        self.port = int(re.findall(r"\d+", command)[-1])
        self.counts, self.unknown = [], []

    def start(self):
        home = str(self.directory / self.node_id)  # gunicorn creates a control socket there.
        Path(home).mkdir(exist_ok=True)
        self.process = subprocess.Popen(
            [sys.executable, "-m", *self.command.split()],
            cwd=self.directory,
            env={**os.environ, "NODE_ID": self.node_id, "HOME": home, "XDG_RUNTIME_DIR": home},
            start_new_session=True,
        )

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def host(self):
        return int((self.directory / "data" / self.node_id / "workers" / "LOCK").read_text() or 0)

    def request(self, method):
        try:
            with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as client:
                client.request(method, "/views/home")
                response = client.getresponse()
                return response.status, json.loads(response.read())
        except ConnectionRefusedError:
            return 503, {}
        except (OSError, http.client.HTTPException) as error:
            return 500, {"error": repr(error)}

    def post_until(self, stop):
        while not stop.wait(0.02):
            status, body = self.request("POST")
            if status == 200:
                self.counts.append(body["views"])
            elif status != 503:
                self.unknown.append(body)

    def wait_for_writes(self):
        target = len(self.counts) + 10
        wait_until(lambda: len(self.counts) >= target)

    def total(self):
        return wait_until(lambda: self.request("GET")[1].get("views"))


@pytest.fixture
def servers(tmp_path):
    with ExitStack() as stack:
        free = {
            port: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            for port in set(re.findall(r"[78]00[123]", GUIDE))
        }
    guide = re.sub(r"[78]00[123]", lambda found: str(free[found[0]]), GUIDE)
    for name, text in FILES.findall(guide):
        (tmp_path / name).write_text(text)
    servers = [Server(tmp_path, *found) for found in re.findall(r"\nNODE_ID=(\d) (.*)", guide)]
    with ExitStack() as stack:
        for server in servers:
            server.start()
            stack.callback(server.kill)
        yield servers


def disturb(servers):
    flask, django, fastapi = servers
    for server in servers:
        server.wait_for_writes()
    for server in (flask, fastapi):
        os.kill(server.host(), signal.SIGKILL)
        server.wait_for_writes()
    former = flask.host()
    for server in (flask, django):
        server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: flask.host() != former)
    flask.wait_for_writes()
    django.wait_for_writes()
    assert django.host() == django.process.pid
    for victim in servers:  # At least one of them is the leader when it is killed.
        victim.kill()
        for server in set(servers) - {victim}:
            server.wait_for_writes()
        victim.start()
        victim.wait_for_writes()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_every_view_is_counted_once_through_kills_and_reloads(servers):
    stop = threading.Event()
    with ThreadPoolExecutor(6) as pool:
        clients = [pool.submit(server.post_until, stop) for server in servers * 2]
        try:
            disturb(servers)
        finally:
            stop.set()
    for client in clients:
        client.result()
    counts = [count for server in servers for count in server.counts]
    unknown = [body for server in servers for body in server.unknown]
    assert len(set(counts)) == len(counts)
    for server in servers:
        assert max(counts) <= server.total() <= len(counts) + len(unknown)
    for server in servers:
        server.process.terminate()
        assert server.process.wait(60) == 0
    print(len(counts), "counted; unknown:", unknown)
