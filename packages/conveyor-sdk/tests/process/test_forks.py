"""Handlers that fork: pools in them, beside them, and workers that outlive a killed service."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from conveyor_sdk.wire import record_pb2, sink_pb2, sink_pb2_grpc

pytestmark = pytest.mark.processes

FORKING = """
import multiprocessing, os, signal, subprocess, sys, time
from concurrent.futures import ProcessPoolExecutor
from conveyor_sdk import run, sink

def square(number):
    return number * number

def nap(seconds):
    os.write(1, b"napping\\n")
    time.sleep(seconds)
    return os.getpid()

def forked(value):
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(square, [value] * 4) == [value * value] * 4

def spawned(value):
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.map(abs, [value] * 4) == [value] * 4

def served(value):
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        assert pool.map(abs, [value] * 4) == [value] * 4

def run_command(value):
    child = subprocess.Popen(["sleep", "60"])
    child.terminate()
    assert child.wait() == -signal.SIGTERM

def bare(value):
    child = os.fork()
    if not child:
        time.sleep(60)
    os.kill(child, signal.SIGTERM)
    status = os.waitpid(child, 0)[1]
    assert status == signal.SIGTERM, status

def beside(value):
    global pool
    pool = ProcessPoolExecutor(1)
    os.write(1, f"worker {pool.submit(os.getpid).result()}\\n".encode())

def held(value):
    with ProcessPoolExecutor(1) as pool:
        pool.submit(nap, value).result()

@sink
def work(value):
    globals()[HOW](value)

if __name__ == "__main__":
    run()
"""


def write(channel, value, timeout=60):
    request = sink_pb2.SinkRequest(records=[record_pb2.Record(payload=str(value).encode())])
    return sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=timeout)


@pytest.fixture
def forking(program):
    """Run the program above with one of its functions as the handler."""
    return lambda how, port: program(f"HOW = {how!r}\n{textwrap.dedent(FORKING)}", PORT=port)


@pytest.mark.long
@pytest.mark.parametrize("how", ["forked", "bare", "run_command"])
def test_a_signal_for_a_child_is_not_one_for_the_service(how, free_port, forking, connected):
    """The service keeps serving when handlers send SIGTERM to their children."""
    port = free_port()
    with forking(how, port) as process, connected(port) as channel:
        for value in range(12):
            assert not write(channel, value).result().failures
        health = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())
        assert health.status == health_pb2.HealthCheckResponse.SERVING
        process.terminate()
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err
        assert "Traceback" not in err


@pytest.mark.long
def test_a_pool_in_a_loop_that_serves_beside_other_things(free_port, program, connected):
    """Forked children do not trigger the signal handlers of a program that embeds `Server`."""
    text = """
    import asyncio, multiprocessing, os, signal
    from conveyor_sdk import Server, sink

    @sink
    def work(value):
        with multiprocessing.get_context("fork").Pool(2) as pool:
            pool.map(abs, [value] * 4)

    async def main():
        over = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, over.set)
        async with Server([work], ports=[int(os.environ["PORT"])]):
            await over.wait()

    asyncio.run(main())
    """
    port = free_port()
    with program(text, PORT=port) as process, connected(port) as channel:
        for value in range(5):
            assert not write(channel, value).result().failures
        assert process.poll() is None
        process.terminate()
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err


@pytest.mark.long
@pytest.mark.parametrize("how", ["spawned", "served"])
def test_pools_that_start_anew_work_in_handlers(how, tmp_path, free_port, connected):
    """`spawn` and `forkserver` pools work if the program is an importable file."""
    port = free_port()
    path = tmp_path / "program.py"
    path.write_text(f"HOW = {how!r}\n{textwrap.dedent(FORKING)}")
    process = subprocess.Popen(
        [sys.executable, str(path)], env={**os.environ, "PORT": str(port)}, stderr=subprocess.PIPE
    )
    try:
        with connected(port) as channel:
            for value in range(2):
                assert not write(channel, value).result().failures
        process.terminate()
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err
    finally:
        process.kill()


@pytest.mark.long
def test_a_worker_that_outlives_its_service_keeps_nothing_of_it(free_port, forking, connected):
    """A surviving worker keeps neither the connections nor the port of a killed service."""
    port = free_port()
    with forking("beside", port) as process, connected(port) as channel:
        assert not write(channel, 1).result().failures
        worker = int(process.stdout.readline().split()[1])
        try:
            watching = health_pb2_grpc.HealthStub(channel).Watch(
                health_pb2.HealthCheckRequest(), timeout=30
            )
            assert next(watching).status == health_pb2.HealthCheckResponse.SERVING
            process.kill()
            process.wait()
            with pytest.raises(grpc.RpcError) as caught:
                next(watching)
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
            os.kill(worker, 0)
            with forking("run_command", port), connected(port) as again:
                assert not write(again, 2).result().failures
        finally:
            os.kill(worker, signal.SIGKILL)


@pytest.mark.long
def test_ctrl_c_leaves_a_service_the_workers_that_it_needs(free_port, program, connected):
    """The call in flight completes when SIGINT reaches the whole process group."""
    port = free_port()
    text = f"import os\nos.setpgrp()\nHOW = 'held'\n{textwrap.dedent(FORKING)}"
    with program(text, PORT=port) as process, connected(port) as channel:
        call = write(channel, 1)
        assert process.stdout.readline() == "napping\n"
        os.killpg(process.pid, signal.SIGINT)
        assert not call.result().failures
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err
        assert "Traceback" not in err


@pytest.mark.long
def test_forks_in_the_midst_of_calls(free_port, program, connected):
    """Forking while gRPC is busy in other threads hangs no child and fails no call."""
    text = """
    import os
    from conveyor_sdk import run, sink

    @sink(concurrency=8)
    def work(value):
        child = os.fork()
        if not child:
            os._exit(7)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7

    run()
    """
    port = free_port()
    with program(text, PORT=port) as process, connected(port) as channel:
        with ThreadPoolExecutor(8) as callers:
            answers = callers.map(lambda value: write(channel, value).result(), range(100))
            assert not any(answer.failures for answer in answers)
        process.terminate()
        _, err = process.communicate(timeout=30)
        assert process.returncode == 0, err


@pytest.mark.long
def test_children_that_may_crash_are_announced(free_port, program, connected):
    """If gRPC was imported before the SDK, a fork logs one warning with the remedy."""
    text = """
    import grpc, os
    from conveyor_sdk import run, sink

    @sink
    def work(value):
        child = os.fork()
        if not child:
            os._exit(0)
        os.waitpid(child, 0)

    run()
    """
    port = free_port()
    with program(text, PORT=port) as process, connected(port) as channel:
        for value in range(2):
            assert not write(channel, value).result().failures
        process.terminate()
        _, err = process.communicate(timeout=30)
        assert err.count("import conveyor_sdk before grpc, or set GRPC_ENABLE_FORK_SUPPORT=0") == 1


@pytest.mark.long
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX])
def test_a_worker_that_outlives_who_pushed_does_not_stay_connected(family, program, tmp_path):
    """The sidecar's connection closes when the application dies, despite a forked child."""
    text = """
    import asyncio, os, time
    from conveyor_sdk import PushClient

    async def main():
        async with PushClient("orders", sidecar=os.environ["ADDRESS"]):
            await asyncio.to_thread(input)
            child = os.fork()
            if not child:
                time.sleep(60)
            print(child, flush=True)
            await asyncio.sleep(60)

    asyncio.run(main())
    """
    with socket.socket(family) as listener:
        listener.bind(("127.0.0.1", 0) if family == socket.AF_INET else str(tmp_path / "s"))
        listener.listen()
        name = listener.getsockname()
        address = f"unix:{name}" if isinstance(name, str) else f"localhost:{name[1]}"
        with program(text, ADDRESS=address) as process:
            connection, _ = listener.accept()
            with connection:
                connection.settimeout(30)
                process.stdin.write("\n")
                process.stdin.flush()
                worker = int(process.stdout.readline())
                process.kill()
                while connection.recv(1000):
                    pass
                os.kill(worker, signal.SIGKILL)


@pytest.mark.long
def test_services_of_children_that_were_forked_first(free_port, program, connected):
    """Children that are forked before serving starts, as in application servers, can serve."""
    text = """
    import os, signal
    from conveyor_sdk import run, sink

    @sink
    def work(value):
        pass

    ports = [int(port) for port in os.environ["PORTS"].split()]
    children = []
    for port in ports:
        child = os.fork()
        if not child:
            run(port=port)
            os._exit(0)
        children.append(child)
    input()
    for child in children:
        os.kill(child, signal.SIGTERM)
    print([os.waitpid(child, 0)[1] for child in children])
    """
    ports = [free_port(), free_port()]
    with program(text, PORTS=" ".join(map(str, ports))) as process:
        for port in ports:
            with connected(port) as channel:
                assert not write(channel, 1).result().failures
        out, err = process.communicate("\n", timeout=30)
        assert out == "[0, 0]\n", err
