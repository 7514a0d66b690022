"""Turns the repository's Markdown, and the files that it links to, into the input of the site generator.

docs/ is the site's root. Other files go below repository/, so that the site depends on no code host.
"""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode

# In the repository, a link to an SDK's entry point shows its exports. On the site it opens the API reference.
API_REFERENCES = {
    "sdk/python/arqonbus/__init__.py": "api/python/arqonbus.html",
    "sdk/src/lib.rs": "api/rust/arqon_sdk/index.html",
    "sdk/browser/src/index.ts": "api/browser/index.html",
}
COPIED_SUFFIXES = {".css", ".gif", ".jpg", ".npy", ".png", ".svg", ".wasm", ".wav"}
# A larger directory is listed without links, or the site would contain most of the source code.
LINKED_FILES_MAX = 40
SOURCE_FRONT_MATTER = "---\nsearch: {exclude: true}\nhide: [navigation, toc]\n---\n\n"
GITHUB_MARKDOWN = MarkdownIt().enable(["table", "strikethrough"])

Navigation = list[dict[str, "str | Navigation"]]


def fenced(text: str, language: str) -> str:
    return f"``````{language}\n{text.rstrip()}\n``````"


class Pages:
    """The pages of the repository at `root`. Collects what is wrong with them in `problems`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.docs = root / "docs"
        self.sources = sorted(self.docs.rglob("*.md"))
        self.problems: list[str] = []

    def location(self, source: Path) -> str:
        """The path of `source` in the generator's input."""
        path = source.relative_to(self.root).as_posix()
        if path in API_REFERENCES:
            return API_REFERENCES[path]
        # The generator skips hidden files.
        path = path.removeprefix("docs/") if path.startswith("docs/") else f"repository/{path}".replace("/.", "/")
        if source.is_dir():
            return f"{path}/index.md"
        return path.replace("README.md", "index.md") if source.suffix in {".md", *COPIED_SUFFIXES} else f"{path}.md"

    def navigation(self) -> Navigation:
        """The headings of docs/README.md, with the links that start its list items."""
        sections: Navigation = [{"Home": "index.md"}]
        levels = [sections]
        listed = {self.docs / "README.md"}
        for line in (self.docs / "README.md").read_text().splitlines():
            if heading := re.fullmatch(r"#(#+) (.+)", line):
                levels[len(heading[1]) :] = [[]]
                levels[-2].append({heading[2]: levels[-1]})
            elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
                page = (self.docs / item[2]).resolve()
                pages = {item[1]: page} | self._indexed_by(page)
                listed.update(pages.values())
                entries: Navigation = [{title: self.location(path)} for title, path in pages.items()]
                levels[-1].append({item[1]: entries} if len(entries) > 1 else entries[0])
        for page in sorted(set(self.docs.rglob("*.md")) - listed):
            self.problems.append(f"{page.relative_to(self.root)}: not listed in docs/README.md or the index of ADRs")
        return sections

    def _indexed_by(self, page: Path) -> dict[str, Path]:
        if page != self.docs / "internals/adr/README.md":
            return {}
        rows = re.findall(r"^\| (\d+) \| \[(.+?)\]\((.+?)\)", page.read_text(), re.MULTILINE)
        rows.sort(key=lambda row: int(row[0]))
        return {f"{number}. {title}": page.parent / name for number, title, name in rows}

    def write(self, directory: Path) -> None:
        # The list grows while links are followed.
        for source in self.sources:
            output = directory / self.location(source)
            output.parent.mkdir(parents=True, exist_ok=True)
            if source.suffix in COPIED_SUFFIXES:
                shutil.copyfile(source, output)
            elif source.suffix == ".md":
                output.write_text(self._convert(source, source.read_text()))
            else:
                output.write_text(SOURCE_FRONT_MATTER + self._convert(source, self._as_markdown(source)))

    def _as_markdown(self, source: Path) -> str:
        title = f"# `{source.relative_to(self.root)}`\n\n"
        if source.is_dir():
            # Untracked files, such as keys or Terraform's state, must not be published.
            names = subprocess.check_output(["git", "ls-files"], cwd=source, text=True).splitlines()
            item = "- [`{0}`](<{1}/{0}>)" if len(names) <= LINKED_FILES_MAX else "- `{0}`"
            return title + "\n".join(item.format(name, source.name) for name in names)
        text = source.read_text(errors="replace")
        if source.suffix == ".ipynb":
            cells = [(cell["cell_type"], "".join(cell["source"])) for cell in json.loads(text)["cells"]]
            return "\n\n".join(fenced(cell, "python") if kind == "code" else cell for kind, cell in cells)
        return title + ("A binary file." if "\0" in text else fenced(text, source.suffix[1:].replace("yml", "yaml")))

    def _convert(self, source: Path, text: str) -> str:
        """Leaves only headings and code to the generator, whose Markdown differs from GitHub's in lists and tables."""
        lines = text.split("\n")
        blocks = []
        for block in SyntaxTreeNode(GITHUB_MARKDOWN.parse(text)).children:
            if block.type in ("heading", "fence") and block.map:
                blocks.append("\n".join(lines[slice(*block.map)]))
                continue
            for node in block.walk():
                for name in node.attrs.keys() & {"href", "src"}:
                    node.attrs[name] = self._follow(source, str(node.attrs[name]))
            blocks.append(GITHUB_MARKDOWN.renderer.render(block.to_tokens(), GITHUB_MARKDOWN.options, {}))
        return "\n\n".join(blocks)

    def _follow(self, source: Path, link: str) -> str:
        """Adds the target of `link` to the site, and returns the link to it there."""
        url = urlsplit(link)
        if url.netloc or url.scheme or not url.path:
            return link
        target = (source.parent / unquote(url.path)).resolve()
        if not target.exists() or not target.is_relative_to(self.root):
            self.problems.append(f"{source.relative_to(self.root)}: {link} is not in the repository")
            return link
        if (target / "README.md").exists():
            target /= "README.md"
        location = self.location(target)
        if target not in self.sources and location not in API_REFERENCES.values():
            self.sources.append(target)
        path = os.path.relpath(re.sub(r"\.md$", ".html", location), Path(self.location(source)).parent)
        return url._replace(path=quote(path)).geturl()
