"""CSV output cannot carry a spreadsheet formula, and keeps its numbers."""

import csv
import io
from decimal import Decimal

import pyarrow as pa
import pytest

from conveyor_cli.scan.arrow_output import print_arrow

FORMULAS = ["=1+2", "+A1", "-2+3", "@SUM(A1)", "\t=1", "\r=1", "\n=1", " =1", "\uff1d1", "-1\n=2"]
HARMLESS = ["-5", "-0.25", "+7", "-1e-9", "a=b", "17@sidecar-1", "", " x"]


@pytest.fixture
def printed(capsysbinary):
    def rows(table, **options):
        print_arrow(table, "csv", kind="rows", missing={}, **options)
        return list(csv.reader(io.StringIO(capsysbinary.readouterr().out.decode(), newline="")))

    return rows


@pytest.mark.parametrize(
    "kind",
    [
        pa.string(),
        pa.large_string(),
        pa.string_view(),
        pa.binary(),
        pa.large_binary(),
        pa.dictionary(pa.int8(), pa.string()),
    ],
    ids=str,
)
def test_formulas_are_escaped_in_every_kind_of_text_column(printed, kind):
    table = pa.table({"=name": pa.array([*FORMULAS, *HARMLESS, None], kind), "n": [-1] * 19})
    header, *rows = printed(table)
    assert header == ["'=name", "n"]
    assert [row[0] for row in rows] == [*(f"'{one}" for one in FORMULAS), *HARMLESS, ""]


def test_negative_numbers_stay_numbers(printed):
    table = pa.table({"a": [-3], "b": [-1.5], "c": [Decimal("-2.50")], "d": [True]})
    assert printed(table)[1] == ["-3", "-1.5", "-2.50", "true"]


def test_programs_can_ask_for_the_exact_text(printed):
    assert printed(pa.table({"key": ["=1+2"]}), escape_formulas=False) == [["key"], ["=1+2"]]
