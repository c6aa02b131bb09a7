from pathlib import Path

import mutants
import pytest
from mutants import main
from planted_bugs import Find, PlantedBug, hunt, patch, read_bugs, select

TESTS = Path(__file__).parents[1]
BUGS = read_bugs()
# The maximum number of seeds for each mutant. Far fewer were needed when measured.
QUICK = {
    "reply before the vote is durable": 20,
    "count old-term entries": 20,
    "forget the vote on restart": 150,
    "truncate on a stale append": 20,
    "acknowledge an unwritten entry": 20,
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_every_patch_matches_exactly_once(bug):
    """Each patch applies to the current source, and the tests that it names exist."""
    assert bug.new in patch(bug)
    for path in bug.tests:
        assert (TESTS / path).exists()


def test_there_are_enough_of_them():
    """There are at least forty mutants, and at least thirty are for the simulator."""
    assert len(BUGS) >= 40
    assert len([bug for bug in BUGS if not bug.tests]) >= 30


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("name", QUICK)
def test_the_simulator_finds_the_planted_bug(name):
    """The simulator detects each of these mutants within its seed budget."""
    (bug,) = select(BUGS, [name])
    find = hunt(bug, seeds=QUICK[name], events=3_000, tests=TESTS)
    assert find is not None
    print(f"{name}: {find.seeds} seeds, {find.by}")


@pytest.mark.long
@pytest.mark.slow
def test_a_unit_test_finds_a_planted_bug():
    """The result names the unit test that detected the mutant."""
    (bug,) = select(BUGS, ["a window never releases"])
    find = hunt(bug, seeds=0, events=0, tests=TESTS)
    assert find is not None
    assert find.by.startswith("test_progress.py::")


VOTE = "    replica.promise(message.sender, VoteReply(granted))\n"


def _ballot(name, new, old=VOTE, tests=()):
    return PlantedBug(name, "core/ballot.py", tests, old, new)


def test_a_patch_that_does_not_match_is_refused():
    """The error says how often the patch matches."""
    with pytest.raises(ValueError, match="holds the patched text 0 times"):
        patch(_ballot("rotten", "", old="no such text\n"))


@pytest.mark.long
@pytest.mark.slow
def test_a_patch_that_does_not_run_is_no_find():
    """A mutant that raises NameError or SyntaxError does not count as detected."""
    with pytest.raises(RuntimeError, match="does not run: NameError"):
        hunt(
            _ballot("broken", "    nobody.promise(message.sender, VoteReply(granted))\n"),
            seeds=1,
            events=300,
            tests=TESTS,
        )
    broken = _ballot(
        "broken",
        "    nobody.promise(message.sender, VoteReply(granted))\n",
        tests=("core/test_ballot.py",),
    )
    with pytest.raises(RuntimeError, match="does not run: NameError"):
        hunt(broken, seeds=1, events=300, tests=TESTS)
    with pytest.raises(SyntaxError):
        hunt(_ballot("worse", "    replica.promise((\n"), seeds=1, events=300, tests=TESTS)


@pytest.mark.long
@pytest.mark.slow
def test_the_command_counts_who_lives(monkeypatch, capsys):
    """The command fails if a mutant survives or does not apply."""
    harmless = "    replica.promise(message.sender, VoteReply(bool(granted)))\n"
    bugs = [
        _ballot("harmless", harmless),
        _ballot("untested", harmless, tests=("core/test_quorum.py",)),
        _ballot("rotten", "", old="no such text\n"),
    ]
    monkeypatch.setattr(mutants, "read_bugs", lambda **_: bugs)
    arguments = ["--seeds", "1", "--events", "200", "--tests", str(TESTS), "--jobs", "1"]
    assert main(arguments) == 1
    printed = capsys.readouterr().out
    assert "| harmless | **ALIVE** | not in 1 |" in printed
    assert "| untested | **ALIVE** | not in these tests |" in printed
    assert "| rotten | **NOT PLANTED** |" in printed
    assert "0 of 3 mutants found" in printed


@pytest.mark.long
@pytest.mark.slow
def test_a_crash_of_the_patched_code_is_no_find():
    """A KeyError in the mutant does not count, because no invariant detected it."""
    missing = _ballot("missing", '    replica.counters.pop("no such counter")\n')
    with pytest.raises(RuntimeError, match="does not run: KeyError"):
        hunt(missing, seeds=1, events=300, tests=TESTS)


class TestTable:
    """The command's result table, with the search stubbed out."""

    @pytest.fixture
    def hunted(self, monkeypatch):
        """The names of the mutants that were run. The first one survives."""
        names = []

        def hunt(bug, **_):
            names.append(bug.name)
            if bug.name == "harmless":
                return None
            if bug.name == "rotten":
                raise ValueError("it matches\n0 times")
            if bug.tests:
                return Find(0, 0, "test_ballot.py::test_one", 1.0)
            return Find(54, 812, "Violated: election safety: nodes 3 | 4 lead", 1.0)

        bugs = [
            _ballot("harmless", ""),
            _ballot("wrong", "")._replace(area="Elections"),
            _ballot("tested", "", tests=("core/test_ballot.py",))._replace(area="Elections"),
            _ballot("rotten", "")._replace(area="Elections"),
        ]
        monkeypatch.setattr(mutants, "hunt", hunt)
        monkeypatch.setattr(mutants, "read_bugs", lambda **_: bugs)
        return names

    def test_it_is_kept_in_a_file(self, hunted, tmp_path, capsys):
        """The table is grouped by area and says what detected each mutant."""
        file = tmp_path / "table.md"
        assert main(["--markdown", str(file), "--jobs", "1"]) == 1
        text = file.read_text()
        assert text.index("### Mutants") < text.index("### Elections")
        assert "| harmless | **ALIVE** | not in 2000 | 0 |" in text
        assert "| wrong | 54 seeds | election safety: nodes 3 / 4 lead | 0 |" in text
        assert "| tested | a test | test_ballot.py::test_one | 0 |" in text
        assert "| rotten | **NOT PLANTED** | it matches 0 times | 0 |" in text
        assert "[2/4] wrong\n" in capsys.readouterr().err

    def test_an_interrupted_run_is_resumed(self, hunted, tmp_path, capsys):
        """`--resume` reruns only the mutants that have not been detected yet."""
        file = tmp_path / "table.md"
        arguments = ["--markdown", str(file), "--jobs", "1", "--resume"]
        assert main([*arguments, "wrong", "harmless"]) == 1
        assert hunted == ["harmless", "wrong"]
        assert main([*arguments, "tested"]) == 0
        assert main(arguments) == 1
        assert hunted[2:] == ["tested", "harmless", "rotten"]
        assert "| wrong | 54 seeds |" in file.read_text()
        assert "[2/4] wrong: found before\n" in capsys.readouterr().err

    def test_resuming_needs_a_file(self, capsys):
        with pytest.raises(SystemExit):
            main(["--resume"])
        assert "--resume requires --markdown" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a name alone", "is not name, `in`, `found by`, patch"),
        ("a name\nin core/log.py\nfound by luck\nwithout a sign", "is not name"),
        ("a name\nin core/log.py\nfound by simulation\n+only new", "changes nothing"),
        (
            "twice\nin a.py\nfound by simulation\n-a\n+b\n\n"
            "twice\nin a.py\nfound by simulation\n-a\n+b",
            "two bugs are called 'twice'",
        ),
    ],
)
def test_a_patch_that_is_not_written_as_it_should_be_is_named(tmp_path, text, words):
    """A malformed or duplicate patch is rejected with the reason."""
    (tmp_path / "some.txt").write_text(f"# About these.\n\n{text}\n")
    with pytest.raises(ValueError, match=words):
        read_bugs(tmp_path)
