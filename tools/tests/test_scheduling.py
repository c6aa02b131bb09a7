"""The distribution of tests to xdist workers."""

from types import SimpleNamespace

from harness.scheduling import SLOWEST


class Worker:
    """Records the tests that the scheduler sends."""

    shutting_down = False

    def __init__(self, name):
        self.gateway = SimpleNamespace(id=name)
        self.tests = []

    def send_runtest_some(self, indexes):
        self.tests += indexes

    def shutdown(self):
        self.shutting_down = True


def test_kafka_tests_share_a_worker_and_slow_files_start_first(pytestconfig, monkeypatch):
    monkeypatch.setattr(pytestconfig.option, "dist", "loadfile")
    monkeypatch.setattr(pytestconfig.option, "tx", ["2*popen"])
    tests = [
        *(f"integration-tests/test_many.py::test_{number}" for number in range(4)),
        "integration-tests/test_demo.py::test_one",
        *(f"packages/a/tests/test_kafka.py::test_{number}" for number in range(2)),
        "packages/b/tests/test_sinks.py::test_one[kafka]",
    ]
    scheduler = pytestconfig.hook.pytest_xdist_make_scheduler(config=pytestconfig, log=None)
    workers = [Worker("first"), Worker("second")]
    for worker in workers:
        scheduler.add_node(worker)
        scheduler.add_node_collection(worker, tests)
    scheduler.schedule()
    assert [worker.tests for worker in workers] == [[5, 6, 7], [4, 0, 1, 2, 3]]


def test_the_slowest_files_exist(pytestconfig):
    directory = pytestconfig.rootpath / "integration-tests"
    assert [name for name in SLOWEST if not (directory / f"test_{name}.py").exists()] == []
