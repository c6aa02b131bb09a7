import json

import pytest
import yaml
from rich.console import Console
from rich.text import Text

from conveyor_cli.display.output import cell, dumped, table
from conveyor_cli.errors import ExitCode, failure_of, shown
from conveyor_config import FileUnreadable
from conveyor_grpc import errors as grpc_errors
from conveyor_grpc.errors import ControlError
from conveyor_operations.overview.figures import age, count


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (None, "-"),
        (-1, "0s"),
        (0.4, "0s"),
        (119, "119s"),
        (120, "2m"),
        (7_200, "2h"),
        (200_000, "2d"),
    ],
)
def test_ages_take_the_unit_that_says_most(seconds: float | None, text: str) -> None:
    """A clock that runs ahead gives no negative age."""
    assert age(seconds) == text


@pytest.mark.parametrize(
    ("number", "text"), [(0, "0"), (0.25, "0.2"), (9.5, "9.5"), (1234567, "1,234,567")]
)
def test_counts_have_their_thousands_apart(number: float, text: str) -> None:
    """Small rates keep a decimal place."""
    assert count(number) == text


def test_texts_of_others_cannot_move_the_cursor() -> None:
    """Control characters in names, reasons and errors are escaped."""
    assert shown("a\x1b[2Jb\r\x07") == "a\\x1b[2Jb\\x0d\\x07"
    assert cell("a\nb").plain == "a b"
    assert cell(None).plain == "-"
    assert cell("").plain == "-"


@pytest.mark.parametrize("odd", ["\x00", "\x1b[2J", "\x9b2J", "\u202e", "\u200f", "\u2067"])
def test_a_label_cannot_turn_the_line_round(odd: str) -> None:
    """Text-direction marks are escaped in every format, and parse back unchanged."""
    data = {"labels": {"owner": f"ann{odd}"}}
    as_json, as_yaml = dumped(data, "json"), dumped(data, "yaml")
    assert odd[0] not in as_json + as_yaml + shown(odd)
    assert json.loads(as_json) == yaml.safe_load(as_yaml) == data


def test_states_are_coloured() -> None:
    """The colour reflects the state's meaning."""
    assert cell("Running").style == "green"
    assert cell("Failed").style == "red"
    assert cell("whatever").style == ""


def test_a_table_that_fits_looks_like_one_that_is_folded() -> None:
    """Numbers are right-aligned, states are coloured, and wide characters count double."""
    rows = [("flügel", 1, "Running"), ("航班", 1_000, "Failed"), (None, 22, "")]
    made = table(("NAME", "IN", "PHASE"), rows)
    console = Console(width=60, force_terminal=True, color_system="standard", no_color=False)
    texts = []
    for one in (made, made._folded()):
        with console.capture() as captured:
            console.print(one)
        lines = Text.from_ansi(captured.get()).plain.splitlines()
        texts.append([line.rstrip() for line in lines])
        assert "\x1b[32mRunning" in captured.get()
    assert texts[0] == texts[1]
    assert texts[0][1] == "flügel     1  Running"
    narrow = Console(width=12)
    with narrow.capture() as captured:
        narrow.print(made)
    assert max(map(len, captured.get().splitlines())) <= 12


def test_data_is_json_or_yaml() -> None:
    """Both parse to the same data, and the compact forms can be streamed."""
    data = {"country": "NO", "at": "12:30", "n": 1, "none": None}
    assert json.loads(dumped(data, "json")) == data
    assert yaml.safe_load(dumped(data, "yaml")) == data
    assert "\n" not in dumped(data, "json", compact=True)
    assert dumped(data, "yaml", compact=True).startswith("---\n")


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (grpc_errors.UnreachableError("m"), ExitCode.UNAVAILABLE),
        (grpc_errors.NotLeaderError("m"), ExitCode.UNAVAILABLE),
        (grpc_errors.NotReadyError("m"), ExitCode.UNAVAILABLE),
        (grpc_errors.BusyError("m"), ExitCode.UNAVAILABLE),
        (grpc_errors.DeadlineError("m", retry_safe=True), ExitCode.UNAVAILABLE),
        (grpc_errors.DeadlineError("m"), ExitCode.UNKNOWN),
        (grpc_errors.UnknownOutcomeError("m"), ExitCode.UNKNOWN),
        (grpc_errors.NotFoundError("m"), ExitCode.NOT_FOUND),
        (grpc_errors.InvalidRequestError("m"), ExitCode.REFUSED),
        (grpc_errors.ConflictError("m"), ExitCode.REFUSED),
        (grpc_errors.RefusedError("m"), ExitCode.REFUSED),
        (grpc_errors.TooLargeError("m"), ExitCode.REFUSED),
        (grpc_errors.InternalError("m"), ExitCode.INTERNAL),
        (FileUnreadable("f", "m"), ExitCode.REFUSED),
    ],
)
def test_each_error_has_its_exit_code(error: ControlError, code: ExitCode) -> None:
    """Scripts can rely on the exit code alone."""
    failure = failure_of(error)
    assert failure.exit_code == code
    assert "m" in failure.message


def test_every_error_of_the_control_plane_is_translated() -> None:
    """Every error class has an exit code."""
    for row in grpc_errors.TABLE:
        assert failure_of(row.exception("m")).exit_code in {1, 3, 4, 5, 70}
