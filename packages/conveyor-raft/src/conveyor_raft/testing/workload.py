"""Workloads: the state machine, commands and invariants that a simulation tests.

```python
class Transfers(Workload):
    def machine(self) -> Accounts:
        return Accounts()

    def command(self, rng: random.Random, number: int) -> tuple[str, int]:
        return rng.choice(("ann", "bob")), rng.randint(-5, 5)

    def check(self, state: dict[str, int]) -> None:
        assert min(state.values(), default=0) >= 0


simulate(Transfers(), seeds=range(20))
```

A workload must be stateless and use only `rng` for randomness, so that a seed reproduces a run.
Results must be comparable with `==`, because all nodes must return the same result.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Hashable, Mapping
from importlib import import_module
from typing import Any

from conveyor_raft.machines.base import StateMachine
from conveyor_raft.machines.key_value import KeyValueCommand, KeyValueResult, KeyValueStateMachine
from conveyor_raft.testing.histories import KeyValueModel, Model, StateMachineModel

_KEYS = "abcde"


class Workload(ABC):
    """A state machine, and the commands that clients propose to it."""

    @abstractmethod
    def machine(self) -> StateMachine[Any, Any, Any]:
        """Return a new state machine. Called at every start of every node."""

    @abstractmethod
    def command(self, rng: random.Random, number: int) -> Any:
        """Return a random command. `number` is unique within a run."""

    def question(self, rng: random.Random) -> Any:
        """Return a random read-only command, or None to skip linearizable reads."""
        return None

    def answer(self, state: Any, question: Any) -> Any:
        """Return the result that the read-only command `question` has in `state`."""
        raise NotImplementedError("a workload that overrides question() must override answer()")

    def key(self, command: Any) -> Hashable:
        """Return the part of the state that a command uses. Parts are checked separately.

        A command may have its own key only if it neither reads nor changes any other part.
        """
        return None

    def model(self) -> Model:
        """Return the sequential specification of one key; by default the state machine itself."""
        return StateMachineModel(self.machine)

    def check(self, state: Any) -> None:  # noqa: B027 - nothing is wrong by default
        """Raise `AssertionError` if a node's state violates your invariants."""


class KeyValueWorkload(Workload):
    """The default workload: puts, deletes, compare-and-sets and reads on five keys.

    A read is a compare-and-set from None to None, which returns the current value. Some reads go
    through the log; the others are linearizable reads of a node's state.
    """

    def machine(self) -> StateMachine[Any, Any, Any]:
        """Return a `KeyValueStateMachine`."""
        return KeyValueStateMachine()

    def command(self, rng: random.Random, number: int) -> KeyValueCommand:
        """Return a random command that writes a unique value."""
        luck = rng.random()
        key = _KEYS[int(luck * 1_000) % len(_KEYS)]
        if luck < 0.4:
            return KeyValueCommand.compare_and_set(key, None, None)
        value = b"%d" % number
        if luck < 0.7:
            return KeyValueCommand.put(key, value)
        if luck < 0.75:
            return KeyValueCommand.delete(key)
        expected = b"%d" % (number - rng.randint(1, 2 * len(_KEYS))) if luck < 0.95 else None
        return KeyValueCommand.compare_and_set(key, expected, value)

    def question(self, rng: random.Random) -> KeyValueCommand:
        """Return a read of a random key."""
        return KeyValueCommand.compare_and_set(rng.choice(_KEYS), None, None)

    def answer(self, state: Mapping[str, bytes], question: KeyValueCommand) -> KeyValueResult:
        """Return the current value of the key."""
        return KeyValueResult(changed=False, previous=state.get(question.key))

    def key(self, command: KeyValueCommand) -> Hashable:
        """Return the key."""
        return command.key

    def model(self) -> Model:
        """Return a specification that shares no code with the state machine."""
        return KeyValueModel()


def load_workload(name: str) -> Workload:
    """Instantiate the workload class named `module:Class`.

    Raises:
        ValueError: The class cannot be loaded or is not a `Workload`.
    """
    module, _, path = name.partition(":")
    try:
        found: Any = import_module(module)
        for part in path.split("."):
            found = getattr(found, part)
        workload = found()
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        raise ValueError(f"no workload {name!r} (module:Class): {error}") from error
    if not isinstance(workload, Workload):
        raise ValueError(f"{name} is no Workload")
    return workload


def workload_name(workload: Workload) -> str:
    """Return the name by which `load_workload` finds the class again."""
    return f"{type(workload).__module__}:{type(workload).__qualname__}"
