import cProfile
import pstats

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_config import YamlRefused, read_yaml
from conveyor_config.yaml import BYTES_MAX


def value(text: str) -> object:
    (document,) = read_yaml(text.encode())
    return document.value


def refusal(text: str | bytes) -> YamlRefused:
    data = text if isinstance(text, bytes) else text.encode()
    with pytest.raises(YamlRefused) as caught:
        read_yaml(data, "a.yaml")
    return caught.value


@pytest.mark.parametrize(
    "scalar",
    [
        "no",
        "NO",
        "yes",
        "on",
        "true",
        "12:30",
        "12:30:45",
        "1_000",
        "010",
        "0x1F",
        "1e3",
        "2013-06-01",
    ],
)
def test_scalars_stay_what_was_written(scalar: str) -> None:
    """Scalars are not converted: `NO` is not false, and `12:30` is not 750."""
    assert value(f"a: {scalar}") == {"a": scalar}


@pytest.mark.parametrize(
    ("scalar", "read"), [("", None), ("~", None), ("null", None), ('""', ""), ('"null"', "null")]
)
def test_only_plain_emptiness_is_nothing(scalar: str, read: str | None) -> None:
    """Only unquoted empty values, `~` and `null` are null."""
    assert value(f"a: {scalar}") == {"a": read}


def test_json_is_read_too() -> None:
    """JSON is accepted, and its scalars are read as strings."""
    assert value('{"a": [1, true, null, "x"]}') == {"a": ["1", "true", None, "x"]}


def test_a_very_long_number_is_text() -> None:
    """A number with 5,000 digits is read as a string, without conversion."""
    assert value("a: " + "9" * 5_000) == {"a": "9" * 5_000}


def test_lines_are_kept() -> None:
    """Each key and item has a line number, and a missing key gets its parent's."""
    first, second = read_yaml(b"# head\na: 1\nb:\n  - x\n  - y: 2\n---\nc: 3\n", "f.yaml")
    assert first.place_of(("a",)) == "f.yaml:2"
    assert first.place_of(("b", 1, "y")) == "f.yaml:5"
    assert first.place_of(("b", 1, "z", "deeper")) == "f.yaml:5"
    assert first.place_of() == "f.yaml:2"
    assert second.place_of(("c",)) == "f.yaml:7"


@pytest.mark.parametrize("text", ["", "---\n", "# nothing\n", "---\n---\n", "--- ~\n"])
def test_empty_documents_are_left_out(text: str) -> None:
    """An extra document separator is not an error."""
    assert read_yaml(text.encode()) == []


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("a: 1\nb: 2\na: 3\n", 3, "first defined on line 1"),
        ("a: {b: 1,\n b: 2}\n", 2, "first defined on line 1"),
        ("a: &x 1\n", 1, "anchors (&x)"),
        ("a: 1\nb: *x\n", 2, "aliases (*x)"),
        ("a: !!python/object/apply:os.system [ls]\n", 1, "tags"),
        ("a: !!int 5\n", 1, "tags"),
        ("a: ! 5\n", 1, "tags"),
        ("a: 1\n<<: {b: 2}\n", 2, "merge keys"),
        ("? [a, b]\n: 1\n", 1, "a key must be a string"),
        ("?\n: 2\n", 1, "a key is missing"),
        ("a: 1\n: 2\n", 2, "expected key"),
        ("a: [1, 2\nb: 3\n", 2, ""),
        ("a: 'x\n", 2, ""),
        ("a:\n\t- b\n", 2, "tab"),
        ("a: \x00\n", 1, "not allowed"),
        ("a: 1\nb: \x07\n", 2, "not allowed"),
        (b"a: 1\nb: \xff\n", 2, "not UTF-8"),
        ("[" * 33 + "]" * 33, 1, "nested deeper than 32"),
        ("[" * 10_000, 1, "nested deeper than 32"),
        ("a: " + "{b: " * 40, 1, "nested deeper than 32"),
        ("[" + "1," * 20_001 + "]", 1, "more than 20000 values"),
        ("---\n" * 1_002, 1_001, "more than 1,000 documents"),
        (b" " * (BYTES_MAX + 1), 1, "larger than 256 KiB"),
    ],
)
def test_what_is_outside_the_subset_is_refused(text: str | bytes, line: int, reason: str) -> None:
    """Each error names the file, the line and the unsupported construct."""
    error = refusal(text)
    assert error.line == line
    assert reason in error.reason
    assert str(error).startswith(f"a.yaml:{line}:")


def test_bombs_are_refused_at_once() -> None:
    """Aliases, merges, flat lists and depth are rejected after a bounded amount of work."""
    laughs = "a: &a [x,x,x,x,x,x,x,x,x]\n" + "".join(
        f"{b}: &{b} [*{a},*{a},*{a},*{a},*{a},*{a},*{a},*{a}]\n"
        for a, b in zip("abcdefgh", "bcdefghi", strict=True)
    )
    flat = "- 1\n" * (BYTES_MAX // 4)
    calls_max = {laughs: 1_000, flat: 600_000, "{a: " * 60_000: 5_000, "? " * 100_000: 1_000}
    for bomb, limit in calls_max.items():
        with cProfile.Profile() as profile:
            refusal(bomb)
        assert pstats.Stats(profile).total_calls < limit


@given(st.binary(max_size=200))
def test_any_bytes_are_read_or_refused(data: bytes) -> None:
    """Arbitrary bytes raise nothing but `YamlRefused`."""
    try:
        read_yaml(data)
    except YamlRefused as error:
        assert error.line >= 1


@given(st.text(alphabet="ab:- \n[]{},#&*!|>'\"%@`\t?", max_size=60))
def test_any_yaml_like_text_is_read_or_refused(text: str) -> None:
    """Arbitrary strings of YAML punctuation raise nothing but `YamlRefused`."""
    try:
        read_yaml(text.encode())
    except YamlRefused as error:
        assert error.line >= 1


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_texts_are_read_as_people_save_them(encoding: str, line_end: str) -> None:
    """UTF-8 and UTF-16 are accepted with any line ending."""
    text = line_end.join(["a: ä", "b:", "  - 1", ""])
    assert read_yaml(text.encode(encoding))[0].value == {"a": "ä", "b": ["1"]}


def test_joined_files_keep_their_marks() -> None:
    """Byte-order marks that `cat *.yaml` leaves between documents are ignored."""
    documents = read_yaml("\ufeffa: 1\n---\n\ufeffa: 2\n\ufeff---\na: 3\n".encode())
    assert [one.value for one in documents] == [{"a": "1"}, {"a": "2"}, {"a": "3"}]


def test_json_escapes_an_emoji_in_two_parts() -> None:
    """A surrogate pair is decoded in a JSON string, and kept literally in single quotes."""
    assert value('{"a": "\\ud83d\\ude00 \\u00e4 \\/"}') == {"a": "😀 ä /"}
    assert value("a: '\\ud83d\\ude00'") == {"a": "\\ud83d\\ude00"}


def test_a_blank_from_a_web_page_behind_a_value_is_a_blank() -> None:
    """A trailing non-breaking space is stripped, because it is invisible and never intended."""
    assert value("a: b\u00a0\nc: d\u3000e") == {"a": "b", "c": "d\u3000e"}


@pytest.mark.parametrize(
    ("text", "line", "column", "cause"),
    [
        ("a:\n\u00a0\u00a0b: c\n", 2, 1, "a non-breaking space (U+00A0)"),
        ("a:\u00a0b\nc: d\n", 2, 2, "line 1, column 3"),
        ("a: {b:\u00a0c}\n", 1, 5, "a non-breaking space (U+00A0)"),
        ("a:\n\tb: c\n", 2, 1, "indent with spaces, not tabs"),
        ("a:b\nc: d\n", 2, 2, "line 1 needs a space after the colon"),
        ("a: {b: c: d}\n", 1, 9, "needs quotes"),
        ("a: {b: {{c}}}\n", 1, 9, "needs quotes"),
        ("a: b: c\n", 1, 5, "needs quotes"),
        ("# ää\na: b\x07\n", 2, 5, "'\\x07'"),
        (b"a: b\nc: \xe4\n", 2, 4, "save it as UTF-8"),
    ],
)
def test_a_mistake_is_named_by_its_cause(
    text: str | bytes, line: int, column: int, cause: str
) -> None:
    """Invisible characters and missing quotes are reported with their cause and location."""
    refused = refusal(text)
    assert (refused.line, refused.column) == (line, column)
    assert cause in refused.reason
