"""The bounded buffer of log lines."""

import random

import pytest

from conveyor_sdk.process.recent_lines import GAP, TEXT_LENGTH_MAX, RecentLines, log_line


def add(lines, key, text):
    line = log_line("INFO", "test", text)
    line.stage = key
    lines.add(key, line)


def test_a_verbose_stage_does_not_displace_a_quiet_one():
    lines = RecentLines(bytes_max=2_000)
    add(lines, "quiet", "started")
    for number in range(500):
        add(lines, "verbose", str(number))
    kept = lines.after(0)
    assert (kept[0].text, kept[-1].text) == ("started", "499")
    assert sum(line.ByteSize() for line in kept) <= 2_000
    assert [line.text for line in lines.after(0, ["quiet", "unknown"])] == ["started"]


@pytest.mark.parametrize("seed", range(10))
def test_a_reader_gets_each_line_once_or_a_warning_in_its_place(seed):
    chance, lines = random.Random(seed), RecentLines(lines_max=5)
    position, written = 1, 0
    for _ in range(50):
        texts = [str(written + number) for number in range(chance.randrange(10))]
        written += len(texts)
        for text in texts:
            add(lines, "stage", text)
        read = lines.after(position)
        assert [line.text for line in read] == [GAP] * (len(texts) > 5) + texts[-5:]
        position = read[-1].number if read else position


def test_numbers_increase_when_the_clock_steps_back(monkeypatch):
    lines = RecentLines()
    add(lines, "stage", "before")
    (first,) = lines.after(0)
    monkeypatch.setattr("time.time_ns", lambda: 5)
    add(lines, "stage", "after")
    assert [line.text for line in lines.after(first.number)] == ["after"]


def test_overlong_and_undecodable_text_is_kept():
    assert len(log_line("INFO", "test", "x" * 10**6).text) == TEXT_LENGTH_MAX
    assert log_line("INFO", "test", "caf\udce9.csv").text == r"caf\udce9.csv"
