"""Functions of a transform's state that get no record: those of `at_end` and `at_tick`."""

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
    """Such a function.

    Args:
        function: As it was declared.
        offered: The parameters that it may have, by name.
        decorator: That it was declared with, for the text of errors.

    Attributes:
        given: The parameters that it has.
        code: Identifies it on the call stack.

    Raises:
        ValueError: It asks for something else, or answers in another way; the text says how.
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
                f"{decorator} takes a function of state, and perhaps db; {function.__name__} has"
                f" ({', '.join(asked)})"
            )
        self.given = tuple(asked)
        self.code = getattr(inspect.unwrap(function), "__code__", None)

    def results(self, given: Mapping[str, object]) -> Iterable[object]:
        """Call it; return what it gives out."""
        found = self._function(**given)
        return found if self._is_generator else (found,)

    def answer(
        self, request: TransformRequest, given: Mapping[str, object], *, items_only: bool = False
    ) -> Outputs:
        """Return what it gives out in one call.

        Args:
            request: With one record, from which outputs inherit what they do not say.
            given: The arguments.
            items_only: See `ItemOutputs`.

        Raises:
            Reject: It is too much at a time.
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
    """Return what is raised where one answer cannot hold what is given out."""
    return Reject(
        f"what is given out at once has more than {ANSWER_BYTES_MAX} bytes; take fewer windows at a"
        " time, as with closed(most=100)"
    )
