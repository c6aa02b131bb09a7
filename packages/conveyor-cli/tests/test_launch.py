"""The choice of ports for `conveyor dev` and `conveyor run`."""

from contextlib import ExitStack

from conveyor_cli.dev.launch import reserved_port
from conveyor_cli.processes import free_ports


def test_a_chosen_port_is_reserved_before_any_process_listens_on_it():
    (usual,) = free_ports(1)
    with ExitStack() as first, ExitStack() as second:
        assert reserved_port(first, usual) == usual
        assert reserved_port(second, usual) != usual
        first.close()
        assert reserved_port(second, usual) == usual
