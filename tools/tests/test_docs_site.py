"""Links that work in the repository also work in the site."""

import pytest
from docs_site import relink, site_paths

PATHS = site_paths()


@pytest.mark.parametrize(
    ("page", "text", "expected"),
    [
        ("docs/README.md", "[a](../ARCHITECTURE.md#rules)", "[a](internals/architecture.md#rules)"),
        ("ARCHITECTURE.md", "[a](docs/concepts.md)", "[a](../concepts.md)"),
        ("docs/state.md", "[`a`](../noxfile.py)", "[`a`](https://git.example/noxfile.py)"),
        ("docs/state.md", "[a]\n[a]: ../noxfile.py\n", "[a](https://git.example/noxfile.py)\n"),
        ("docs/state.md", "[a](#keys) [b](https://b.example)", "[a](#keys) [b](https://b.example)"),
        ("docs/state.md", "```\nhandlers[0](record)\n```", "```\nhandlers[0](record)\n```"),
    ],
)
def test_links_are_adjusted(page, text, expected):
    assert relink(text, page, PATHS, "https://git.example") == expected


def test_without_a_source_url_a_link_to_source_becomes_text():
    assert relink("See [it](../noxfile.py).", "docs/state.md", PATHS, "") == "See it."


def test_a_link_to_a_missing_file_is_an_error():
    with pytest.raises(FileNotFoundError, match=r"docs/state\.md links to docs/nowhere\.md"):
        relink("[a](nowhere.md)", "docs/state.md", PATHS, "")
