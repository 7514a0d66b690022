"""The site's checks find what they should, and its pages render as on GitHub."""

from pathlib import Path

from build import link_problems
from pages import Pages


def write(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def test_unlisted_pages_and_missing_files_are_reported(tmp_path: Path) -> None:
    files = {"docs/README.md": "## Start\n- [A](a.md)", "docs/a.md": "[b](b.md) [c](../c.py)", "docs/b.md": ""}
    pages = Pages(write(tmp_path, files))
    assert pages.navigation() == [{"Home": "index.md"}, {"Start": [{"A": "a.md"}]}]
    pages.write(tmp_path / "out")
    assert pages.problems == [
        "docs/b.md: not listed in docs/README.md or the index of ADRs",
        "docs/a.md: ../c.py is not in the repository",
    ]


def test_lists_tables_and_links_to_source_files(tmp_path: Path) -> None:
    text = "- outer\n  - [inner](../.ci/run)\n\n| Type |\n|---|\n| `int \\| str` |"
    Pages(write(tmp_path, {"docs/a.md": text, ".ci/run": "exit 0"})).write(tmp_path / "out")
    page = (tmp_path / "out/a.md").read_text()
    assert '<li>outer\n<ul>\n<li><a href="repository/ci/run.html">' in page
    assert "<code>int | str</code>" in page
    assert "exit 0" in (tmp_path / "out/repository/ci/run.md").read_text()


def test_broken_links_and_remote_scripts_are_reported(tmp_path: Path) -> None:
    links = '<a href="b.html#here"><a href="b.html#gone"><a href="c.html"><script src="https://cdn.invalid/a.js">'
    assert list(link_problems(write(tmp_path, {"a.html": links, "b.html": '<h2 id="here">'}))) == [
        "a.html: broken link to b.html#gone",
        "a.html: broken link to c.html",
        "a.html: loads https://cdn.invalid/a.js from the network",
    ]
