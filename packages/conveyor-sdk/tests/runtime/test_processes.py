"""`run(processes=...)`: the division of services, and processes that live and die together."""

from __future__ import annotations

import os
import signal
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import pytest

from conveyor_sdk import sink, source
from conveyor_sdk._runtime.processes.groups import Group, from_environment, grouped
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.errors import ServeError
from conveyor_sdk.wire import info_pb2, info_pb2_grpc, record_pb2, sink_pb2, sink_pb2_grpc

PROGRAM = """
import os, sys, time
from conveyor_sdk import run, sink

@sink
def first(value):
    if os.fork() == 0:  # A worker that outlives the service.
        sys.stdin.read()
        os._exit(0)

@sink
def second(value):
    os.write(1, b"%d\\n" % os.getpid())
    sys.stdin.readline()

run(host="unix:" + os.environ["SOCKET"], drain=60)
"""


@pytest.fixture
def services(tmp_path):
    async def pushed(ctx): ...

    def stored(name, path):
        return sink(lambda value, db: None, name=name, destination=SqliteDatabase(path))

    return [
        sink(lambda value: None, name="plain"),
        stored("a", tmp_path / "shared.sqlite"),
        stored("b", tmp_path / "x" / ".." / "shared.sqlite"),
        stored("c", tmp_path / "own.sqlite"),
        source.push(pushed),
    ]


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("", ["plain a b c pushed"]),
        ("Off", ["plain a b c pushed"]),
        ("true", ["pushed", "plain", "a b", "c"]),
        ("b, c", ["plain pushed", "a b", "c"]),
        ("pushed", ["plain a b c pushed"]),
    ],
)
def test_services_that_share_a_file_stay_together(services, setting, expected):
    processes = from_environment({"CONVEYOR_PROCESSES": setting})
    groups = grouped(Group(services, "127.0.0.1", [7000]), processes)
    assert [" ".join(one.name for one in group.services) for group in groups] == expected
    assert [group.ports for group in groups] == [[7000 + n] for n in range(len(expected))]


def test_each_process_may_take_any_port_of_a_range(services):
    for ports in ([0], [7000, 7001]):
        groups = grouped(Group(services, "127.0.0.1", ports, is_range=ports != [0]), services[:1])
        assert [group.ports for group in groups] == [ports, ports]


@pytest.mark.parametrize(
    ("processes", "message"),
    [
        (["plian"], "cannot give 'plian' a process: this program serves only a, b, c, plain"),
        (4, "use True, False or a list"),
        ("plain", "use True, False or a list"),
        (True, "4 processes need 4 ports"),
    ],
)
def test_a_bad_setting_is_explained(services, processes, message):
    with pytest.raises(ServeError, match=message):
        grouped(Group(services, "127.0.0.1", [7000], is_range=True), processes)


def write(channel, service):
    request = sink_pb2.SinkRequest(
        call=record_pb2.Call(service=service), records=[record_pb2.Record(payload=b"1")]
    )
    return sink_pb2_grpc.SinkStub(channel).Write.future(request, timeout=120)


def is_running(pid):
    try:
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


@pytest.fixture
def busy_child(program, tmp_path_factory):
    """Yield the program, the ID of its child, the child's call in flight, and the first channel."""
    socket = tmp_path_factory.mktemp("s") / "s"

    @contextmanager
    def serving(path, name):
        with grpc.insecure_channel(f"unix:{path}", [("grpc.max_reconnect_backoff_ms", 200)]) as one:
            stub = info_pb2_grpc.ServiceInfoStub(one)
            found = stub.Describe(info_pb2.DescribeRequest(), wait_for_ready=True, timeout=60)
            assert [service.name for service in found.services] == [name]
            yield one

    with ExitStack() as stack:
        process = stack.enter_context(program(PROGRAM, SOCKET=socket, CONVEYOR_PROCESSES="true"))
        first = stack.enter_context(serving(socket, "first"))
        call = write(stack.enter_context(serving(f"{socket}-2", "second")), "second")
        child = int(process.stdout.readline())
        assert child != process.pid
        yield process, child, call, first


def read_until(process, text):
    while text not in (line := process.stderr.readline()):
        assert line


@pytest.mark.long
@pytest.mark.processes
def test_a_signal_drains_all_processes(busy_child):
    process, child, call, _ = busy_child
    process.send_signal(signal.SIGTERM)
    read_until(process, "draining")
    read_until(process, "draining")
    assert process.poll() is None
    process.communicate("\n", timeout=60)
    assert not call.result().failures
    assert (process.returncode, is_running(child)) == (0, False)


@pytest.mark.long
@pytest.mark.processes
def test_a_second_interrupt_stops_all_processes(busy_child):
    process, child, _, _ = busy_child
    process.send_signal(signal.SIGINT)
    read_until(process, "draining")
    process.send_signal(signal.SIGINT)
    assert process.wait(40) != 0
    assert not is_running(child)


@pytest.mark.long
@pytest.mark.processes
def test_a_crashed_child_fails_the_program(busy_child):
    process, child, _, _ = busy_child
    os.kill(child, signal.SIGKILL)
    read_until(process, "the process of sink second was killed by signal 9")
    assert process.wait(60) == 137


@pytest.mark.long
@pytest.mark.processes
def test_a_child_exits_with_its_killed_parent_although_a_forked_worker_survives(busy_child):
    process, child, _, first = busy_child
    write(first, "first").result()
    process.kill()
    deadline = time.monotonic() + 60
    while is_running(child):
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.processes
def test_a_file_that_the_program_leaves_open_is_flushed_at_exit(program, tmp_path):
    """`run` freezes the garbage collector, which is what closes such a file."""
    text = (
        "import os\nfrom conveyor_sdk import run, sink\n"
        "out = open(os.environ['OUT'], 'w')\nout.write('buffered')\n"
        "run(sink(lambda value: out.write(value), name='keep'), port=0)\n"
    )
    with program(text, OUT=tmp_path / "out") as process:
        read_until(process, "serving")
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0
    assert (tmp_path / "out").read_text() == "buffered"
