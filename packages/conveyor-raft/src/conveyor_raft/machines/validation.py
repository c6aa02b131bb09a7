"""What a node asks of a state machine before it takes it: the mistakes that can be seen at once.

What for: a class instead of its object, a method that is missing or `async`. Found later, the first
stops a node, and the last one returns coroutines as results while nothing is applied.
"""

from __future__ import annotations

import inspect

_METHODS = ("apply", "snapshot", "restore")
_SYNCHRONOUS = (*_METHODS, "apply_batch", "restore_from", "close")


def check_state_machine(machine: object) -> None:
    """Refuse what cannot be a state machine.

    Raises:
        TypeError: it says what to change.
    """
    if isinstance(machine, type):
        name = machine.__name__
        raise TypeError(f"the state machine is the class {name}; give an object of it: {name}()")
    name = type(machine).__name__
    missing = [part for part in (*_METHODS, "state") if not hasattr(machine, part)]
    if missing:
        raise TypeError(f"{name} is no state machine: it lacks {', '.join(missing)}; add them")
    for method in _SYNCHRONOUS:
        if inspect.iscoroutinefunction(getattr(machine, method, None)):
            raise TypeError(
                f"{name}.{method} is `async def`; make it `def`: a state machine does no I/O, and"
                " nothing is awaited between two entries"
            )
