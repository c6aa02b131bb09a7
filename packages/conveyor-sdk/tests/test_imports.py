"""The package has no import cycles, and a simple service loads only what it uses."""

import subprocess
import sys
from graphlib import TopologicalSorter

import grimp
import pytest


def test_no_modules_import_each_other() -> None:
    """Imports inside functions count too; only those for type checking do not."""
    graph = grimp.build_graph("conveyor_sdk", exclude_type_checking_imports=True, cache_dir=None)
    imports = {name: graph.find_modules_directly_imported_by(name) for name in graph.modules}
    # The graph lacks the compiled modules, so importing them looks like importing their package.
    imports["conveyor_sdk.carrier.native"].discard("conveyor_sdk.carrier")
    TopologicalSorter(imports).prepare()  # The CycleError lists the modules.


@pytest.mark.long
@pytest.mark.slow
def test_a_plain_service_loads_no_destination_state_or_reader() -> None:
    program = (
        "import sys\n"
        "from conveyor_sdk import run, sink, source, transform\n"
        "sink(lambda value: None, name='out')\n"
        "print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    unused = ("destinations.delta", "destinations.kafka", "state.state", "readers")
    assert not {f"conveyor_sdk.{name}" for name in unused} & set(loaded)
