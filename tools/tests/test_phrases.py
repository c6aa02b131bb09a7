"""The glossary check reports prose and ignores identifiers."""

import pytest
from phrases import find, prose_of_python


def test_a_phrase_is_reported_with_its_line_and_replacement():
    assert list(find("Fine.\nTwo calls are under\nway.\n")) == [
        (2, "instead of 'under way', write: in flight, in progress")
    ]


@pytest.mark.parametrize(
    "text",
    [
        "The header and this amendment are fine.",
        "`patience` is an alias of `timeout`.",
        "### Glossary\n| custody | retained |\n## Next",
    ],
)
def test_other_words_code_spans_and_the_glossary_are_ignored(text):
    assert list(find(text)) == []


def test_python_identifiers_are_ignored_but_comments_and_messages_are_not():
    source = 'folder = "folder"\n# Read it anew.\nfail(f"{folder} was sent in the clear")\n'
    assert [line for line, _ in find(prose_of_python(source))] == [2, 3]
