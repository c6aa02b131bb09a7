"""The CSV reader finds the header and the delimiter, or says which option decides."""

import contextlib
import csv
import io
import random
import zlib

import pytest

from conveyor_sdk import Busy
from conveyor_sdk.readers import csv_rows
from conveyor_sdk.readers.csv import rows as csv_files
from conveyor_sdk.readers.csv import text_lines

TABLE = "id,city,amount\n1,Berlin,12.50\n2,Paris,7\n"
ROWS = [
    {"id": "1", "city": "Berlin", "amount": "12.50"},
    {"id": "2", "city": "Paris", "amount": "7"},
]


@pytest.fixture
def read(tmp_path):
    def read(content, resume=None, **options):
        path = tmp_path / "rows.csv"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        found = list(csv_rows(path, resume, **options))
        for place, (_, offset) in enumerate(found[:5], 1):
            assert list(csv_rows(path, offset + 1, **options)) == found[place:]
        return [row for row, _ in found]

    return read


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    "text",
    [
        "Monthly report,,\n,,\n" + TABLE.replace("\n2", "\n   \n2") + "\n",
        "Report\n" + TABLE,
        "Sales, March 2026\n" + TABLE,
        "Sales; all regions | final\nExported:,2026-03-31\nBy:,Ada\n\n" + TABLE,
        '"Report\nof March"\n' + TABLE,
        ",Report,\n" + TABLE,
        "# one, two, three\n# four\n" + TABLE,
        "// exported\n" + TABLE.replace("\n2", "\n# checked\n2"),
        "```csv\n" + TABLE + "```\n",
        "\n" * 150 + TABLE,
        TABLE.replace(",", ", ").replace("Paris", '"Paris"'),
        TABLE.replace(",", " , "),
        "Sales, March\n" + TABLE.replace(",", ";"),
        "Report\n" + TABLE.replace(",", "\t"),
    ],
)
def test_decoration_does_not_change_the_rows(read, text, end):
    assert read(text.replace("\n", end)) == ROWS


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("id;amount\n1;12,50\n", {"id": "1", "amount": "12,50"}),
        ("name;price, net\nTea;1,5\n", {"name": "Tea", "price, net": "1,5"}),
        ("id,tags\n1,a;b;c\n2,d;e;f\n", {"id": "1", "tags": "a;b;c"}),
        ("#id,name\n1,Ada\n", {"#id": "1", "name": "Ada"}),
        ("#name,city\nAda,Bonn\n", {"#name": "Ada", "city": "Bonn"}),
        ("#,name\n1,Ada\n", {"#": "1", "name": "Ada"}),
        (",name\na,Ada\nb,Bob\n", {"": "a", "name": "Ada"}),
        ("Q1: name,Q2: age\nAda,n/a\nBob,7\n", {"Q1: name": "Ada", "Q2: age": "n/a"}),
        ("country,2025\nFR,1\n", {"country": "FR", "2025": "1"}),
        ("Sales report\n\nland;2025\nFR;1\n", {"land": "FR", "2025": "1"}),
        ('\ufeff"a,b",c\n1,2\n', {"a,b": "1", "c": "2"}),
        ('a, "b,c"\nd,e\n', {"a": "d", "b,c": "e"}),
        ("0,1\n5,6\n", {"0": "5", "1": "6"}),
        ("name\nAda\nBob\n", {"name": "Ada"}),
        ("# a comment\nname\nAda\n", {"name": "Ada"}),
        ("Monthly report\nname,city\nAda,Bonn\n", {"name": "Ada", "city": "Bonn"}),
        ("From:,Bonn\nTo:,Nice\nid,n\n1,2\n", {"id": "1", "n": "2"}),
        ("Exported:,2026-01-31\nid,n\n1,2\n3,4\n", {"id": "1", "n": "2"}),
        ("Exported:,2026-01-31\nname,city\nAda,Bonn\n", {"name": "Ada", "city": "Bonn"}),
        ("Key:,Value\nName:,Ada\nAge:,3\n", {"Key:": "Name:", "Value": "Ada"}),
        ("id,name\n\n1,Ada\n2,Bob\n", {"id": "1", "name": "Ada"}),
        ("name\n\nAda\n\nBob\n\nCy\n", {"name": "Ada"}),
        ("name,city\n\nAda,Bonn\nBob,Bonn\n", {"name": "Ada", "city": "Bonn"}),
        ("a,b,a\n1,2,3\n", {"a_1": "1", "b": "2", "a": "3"}),
        ('a,b\n1," x"\n', {"a": "1", "b": " x"}),
        ("a,b\n1," + "x" * 200_000, {"a": "1", "b": "x" * 200_000}),
    ],
    ids=lambda value: str(value)[:30],
)
def test_an_unusual_header_is_found(read, text, first):
    assert read(text)[0] == first


@pytest.mark.parametrize(
    ("text", "option", "first"),
    [
        (
            "name\nSmith, John\nDoe, Jane\n",
            {"header_line": 1, "delimiter": ";"},
            {"name": "Smith, John"},
        ),
        ("Report\nname,city\nAda,Bonn\n", {"header_line": 2}, {"name": "Ada", "city": "Bonn"}),
        ("Sales, March\nid,n\n1,2\n", {"header_line": 2}, {"id": "1", "n": "2"}),
        ("Sales report\nq;0.5\nFR;1\n", {"header_line": 2}, {"q": "FR", "0.5": "1"}),
        ("Bank,X\nAccount,7\n\na,b,c\n1,2,3\n", {"header_line": 4}, {"a": "1", "b": "2", "c": "3"}),
        ("city\nBonn\n\nNice\na;b\n", {"header_line": 1}, {"city": "Bonn"}),
        ("all tags\na;b\nc;d\n", {"header_line": 1}, {"all tags": "a;b"}),
        ("Monthly report\n\nemail\na@b.c\nd@e.f", {"header_line": 3}, {"email": "a@b.c"}),
        ("Account,Cash\nCurrency,EUR\n\nid,n\n1,2\n3,4", {"header_line": 4}, {"id": "1", "n": "2"}),
        ("Sales, March\n\na,b\nAnn,Bonn\nBob,Rome", {"header_line": 3}, {"a": "Ann", "b": "Bonn"}),
        ("From:,Bonn\nTo:,Nice\na,b\nAnn,ok\n", {"header_line": 3}, {"a": "Ann", "b": "ok"}),
        ("#tag\nfoo\nbar", {"header_line": 1}, {"#tag": "foo"}),
        ("Name:,Comment\nAnn,ok\nBob,4", {"header_line": 1}, {"Name:": "Ann", "Comment": "ok"}),
        ("# name,n\nAnn,ok\nBob,4", {"header_line": 1}, {"# name": "Ann", "n": "ok"}),
        ("name,,\nx,a,b\ny,c,d", {"header_line": 1}, {"name": "x", "": ["a", "b"]}),
        ("1,Bonn\n2,Nice\n", {"columns": ["id", "city"]}, {"id": "1", "city": "Bonn"}),
    ],
)
def test_an_ambiguous_header_names_the_option_that_decides(read, text, option, first):
    with pytest.raises(Busy, match="ambiguous header") as raised:
        read(text)
    name, value = next(iter(option.items()))
    assert (f"{name}={value}" if name == "header_line" else name) in str(raised.value)
    assert read(text, **option)[0] == first


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"header_line": 0}, "numbered from 1"),
        ({"header_line": 9}, "has no line 9"),
        ({"delimiter": "::"}, "use one character"),
        ({"encoding": "klingon"}, "not a known text encoding"),
    ],
)
def test_a_wrong_option_is_rejected(read, options, reason):
    with pytest.raises(Busy, match=reason):
        read(TABLE, **options)


def test_lines_above_a_given_header_are_not_parsed(read):
    assert read('"an open quote\r' + TABLE, header_line=2) == ROWS


def test_an_encoding_can_be_named(read):
    assert read("city\nМосква\n".encode("cp1251"), encoding="cp1251") == [{"city": "Москва"}]


@pytest.mark.parametrize(
    ("text", "offsets", "left"),
    [
        (TABLE, [1980135, 2629876], [1, 0]),
        ("\ufeff" + TABLE.replace("\n", "\r\n"), [2302233, 3024782], [1, 0]),
        ("\ufeffsep=,\n" + TABLE, [2578272, 3225763], [1, 0]),
        ("Report,,\nMarch,,\n" + TABLE, [1177703, 2116871, 3126054, 3770309], [2, 2, 1, 0]),
    ],
)
def test_offsets_from_release_0_2_resume_at_the_next_row(read, text, offsets, left):
    """Release 0.2 read a title as the header, so its offset may point at the real header."""
    for offset, count in zip(offsets, left, strict=True):
        assert read(text, offset + 1) == ROWS[len(ROWS) - count :]


@pytest.mark.parametrize(
    ("start", "rest", "expected"),
    [
        ("#tag\nfoo\n", "bar\n", [{"#tag": "bar"}]),
        ("Name:,Comment\nAnn,ok\n", "Bob,4\n", [{"Name:": "Bob", "Comment": "4"}]),
        ("name\n\nAnn\n", "Bob\n", [{"name": "Bob"}]),
        ("Exported:,2026-01-31\nid,n\n", "1,2\n", [{"id": "1", "n": "2"}]),
    ],
)
def test_release_0_2_resumes_below_an_unusual_first_row(read, start, rest, expected):
    offset = len(start) << 16 | zlib.crc32(start.encode()) & 0xFFFF
    assert read(start + rest, offset + 1) == expected


TOP_LINES = [
    *("", "", ",", "Report", "Monthly report", "Monthly report,", "Sales, March", "Account,Cash"),
    *("Exported:,2026-01-31", "Exported: today,", "By:,Ada", "#tag", "#id,n", "# a,b", "# a, b"),
    *("// exported", "id,n", "name", "a,b,c", "land,2025"),
]
BODY_LINES = ["", "1,2", "3,4.5", "Ann,ok", "Bob,4", "foo", "7", "x,y,z", "1,2,3", "#fff,white"]


@pytest.mark.long
def test_resuming_at_any_offset_gives_the_rest_of_the_first_read(tmp_path):
    path, resumed = tmp_path / "rows.csv", 0
    for seed in range(1000):
        chance = random.Random(seed)
        lines = chance.choices(TOP_LINES, k=chance.randint(1, 4))
        lines += chance.choices(BODY_LINES, k=chance.randint(1, 5))
        path.write_text("\n".join(lines).replace(",", chance.choice(",;")))
        found = []
        with contextlib.suppress(Busy):  # An ambiguous header yields no offsets.
            found = list(csv_rows(path))
        for place, (_, offset) in enumerate(found, 1):
            assert list(csv_rows(path, offset + 1)) == found[place:], (seed, lines)
            resumed += 1
    assert resumed > 1000


def test_a_final_cr_in_a_growing_file_may_become_crlf(read, monkeypatch):
    """A row that ends in CR is held back, or it could get two different offsets."""
    monkeypatch.setattr(csv_files, "SETTLED_S", 1000.0)
    assert read(TABLE.replace("\n", "\r\n")[:-1], growing=True) == ROWS[:1]


CELLS = ["", "Ada", "New York", "n/a", "a, b", "a;b", "x|y", 'say "hi"', "a\r\nb", "#1", "Köln"]
NUMBERS = ["", "7", "-1.5", "12,50", "2026-03-04"]


@pytest.mark.long
def test_written_tables_are_read_back_whatever_their_dialect(read, monkeypatch):
    for seed in range(400):
        chance = random.Random(seed)
        monkeypatch.setattr(text_lines, "_CHUNK_BYTES", chance.choice([5, 7, 4096]))
        names = chance.sample(["id", "first name", "city", "amount (net)"], chance.randint(2, 4))
        pools = [chance.choice([CELLS, NUMBERS]) for _ in names]
        rows = [[chance.choice(pool) for pool in pools] for _ in range(chance.randint(1, 6))]
        title = chance.choice([[], [], [["Monthly report"], []], [["# exported today"]]])
        text = io.StringIO()
        writer = csv.writer(text, delimiter=chance.choice(",;\t|"))
        writer.writerows([*title, names, *rows])
        data = text.getvalue().encode(chance.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"]))
        expected = [dict(zip(names, row, strict=True)) for row in rows if any(row)]
        assert read(data) == expected, (seed, text.getvalue())
