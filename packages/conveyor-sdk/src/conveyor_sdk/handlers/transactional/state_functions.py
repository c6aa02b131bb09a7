"""The `at_end` and `at_tick` functions, which get state but no record."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from conveyor_sdk.errors import Reject
from conveyor_sdk.handlers.calls.failures import ANSWER_BYTES_MAX
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Shape, shape_of
from conveyor_sdk.handlers.transactional.item_outputs import ItemOutputs
from conveyor_sdk.handlers.transforms import AnswerFull, Outputs
from conveyor_sdk.state import State


class StateFunction:
    """A function registered with `at_end`, `at_tick` or `at_flush`.

    Args:
        function: The user's function.
        offered: The parameter names that it may have.
        decorator: The decorator's name, for error messages.

    Attributes:
        given: The parameters that it has.
        code: Identifies it on the call stack.
        decorator: The argument of that name.

    Raises:
        ValueError: The function is async or has unsupported parameters.
    """

    def __init__(
        self, function: Callable[..., Any], offered: Sequence[str], decorator: str
    ) -> None:
        self._function = function
        self._is_generator = shape_of(function) is Shape.GENERATOR
        asked = inspect.signature(function).parameters
        if shape_of(function).on_loop:
            raise ValueError(f"{decorator} takes a plain function or generator, not an async one")
        if "state" not in asked or not asked.keys() <= {*offered}:
            raise ValueError(
                f"{decorator} takes a function of state and optionally db, but "
                f"{function.__name__} has ({', '.join(asked)})"
            )
        self.given = tuple(asked)
        self.decorator = decorator
        self.code = getattr(inspect.unwrap(function), "__code__", None)

    def results(self, given: Mapping[str, object]) -> Iterable[object]:
        """Call the function and return its outputs."""
        found = self._function(**given)
        return found if self._is_generator else (found,)

    def answer(
        self, request: TransformRequest, given: Mapping[str, object], *, items_only: bool = False
    ) -> Outputs:
        """Call the function once and collect its outputs.

        Args:
            request: A request with one record, whose metadata the outputs inherit.
            given: The function's arguments.
            items_only: See `ItemOutputs`.

        Raises:
            Reject: The outputs do not fit in one response.
            BaseException: Whatever the function raises.
        """
        state = given["state"]
        assert isinstance(state, State)
        outputs = ItemOutputs(request, state.emissions, has_record=False, items_only=items_only)
        try:
            for result in self.results(given):
                outputs.add(0, result)
        except AnswerFull:
            raise too_much() from None
        return outputs


def too_much() -> Reject:
    """Return the error for outputs that do not fit in one response."""
    return Reject(
        f"the outputs of one call exceed {ANSWER_BYTES_MAX} bytes; take fewer windows at a time, "
        "for example with closed(most=100)"
    )
