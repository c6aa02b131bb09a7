"""Checks a state machine for common mistakes when a node is created.

The mistakes are a class passed instead of an instance, a missing method and an `async` method.
Undetected, they would stop the node later, or return coroutines as results without applying
anything.
"""

from __future__ import annotations

import inspect

_METHODS = ("apply", "snapshot", "restore")
_SYNCHRONOUS = (*_METHODS, "apply_batch", "restore_from", "close")


def check_state_machine(machine: object) -> None:
    """Check that an object can serve as a state machine.

    Raises:
        TypeError: It cannot. The message says what to change.
    """
    if isinstance(machine, type):
        name = machine.__name__
        raise TypeError(f"the state machine is the class {name}; pass an instance: {name}()")
    name = type(machine).__name__
    missing = [part for part in (*_METHODS, "state") if not hasattr(machine, part)]
    if missing:
        raise TypeError(f"{name} is not a state machine: it lacks {', '.join(missing)}")
    for method in _SYNCHRONOUS:
        if inspect.iscoroutinefunction(getattr(machine, method, None)):
            raise TypeError(
                f"{name}.{method} is `async def`; make it `def`, because a state machine is "
                "synchronous and does no I/O"
            )
