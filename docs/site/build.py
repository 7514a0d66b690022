"""Builds the manual and the API references into site/ in the build directory. `./test site` installs the tools."""

import argparse
import functools
import html
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

from pages import Pages

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()


def run(*command: str | Path) -> None:
    if subprocess.run(command, cwd=ROOT, check=False).returncode != 0:
        sys.exit(f"failed: {' '.join(map(str, command))}")


def clear(directory: Path) -> Path:
    shutil.rmtree(directory, ignore_errors=True)
    return directory


def build_api_references(api: Path) -> None:
    run(sys.executable, HERE / "python_api.py", api / "python")
    run("npm", "--prefix", "sdk/browser", "run", "docs", "--", "--out", api / "browser")
    # The SDK re-exports types of arqon-proto. arqon-bench has no library, so nothing of it is built. Selecting it gives
    # the dependencies the features that they have in the workspace, so Cargo reuses those that clippy has checked.
    packages = [f"--package=arqon-{name}" for name in ("sdk", "proto", "bench")]
    run("cargo", "doc", "--locked", "--no-deps", "--lib", *packages)
    shutil.copytree(TARGET / "doc", api / "rust", ignore=shutil.ignore_patterns(".lock"))


def build_manual(work: Path) -> Path:
    pages = Pages(ROOT)
    pages.sources += [HERE / "style.css", ROOT / "console/ui/icon.svg"]
    navigation = pages.navigation()
    pages.write(work / "pages")
    if pages.problems:
        sys.exit("\n".join(pages.problems))
    config = work / "zensical.yml"
    config.write_text(f"{(HERE / config.name).read_text()}nav: {json.dumps(navigation)}\n")
    run(sys.executable, "-m", "zensical", "build", "--strict", "--config-file", config)
    return work / "html"


def link_problems(site: Path) -> Iterator[str]:
    """The links of the manual's pages that lead nowhere, and what those pages would load from another host."""

    @functools.cache
    def anchors(path: str) -> set[str]:
        if not os.path.exists(path):
            return set()
        text = Path(path).read_text() if path.endswith(".html") else ""
        return {"", *re.findall(r'<\w[^<>]*\sid="([^"]*)"', text)}

    for page in sorted(site.rglob("*.html")):
        name = page.relative_to(site)
        if name.parts[0] in ("api", "404.html"):
            continue
        for tag, link in sorted(set(re.findall(r'<(\w+)[^<>]*\s(?:href|src)="([^"]*)"', page.read_text()))):
            url = urlsplit(html.unescape(link))
            target = os.path.normpath(page.parent / unquote(url.path or page.name))
            if url.netloc and tag != "a":
                yield f"{name}: loads {link} from the network"
            elif not url.scheme and unquote(url.fragment) not in anchors(target):
                yield f"{name}: broken link to {link}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keep-api", action="store_true", help="reuse the API references of the last build")
    keep_api = parser.parse_args().keep_api
    manual = build_manual(clear(TARGET / "site-parts/manual"))
    api = TARGET / "site-parts/api"
    if not (keep_api and api.exists()):
        build_api_references(clear(api))
    site = manual.rename(clear(TARGET / "site"))
    shutil.copytree(api, site / "api")
    if problems := list(link_problems(site)):
        sys.exit("\n".join(problems))
    print(f"to read the manual, run: python3 -m http.server --bind 127.0.0.1 --directory {site}")


if __name__ == "__main__":
    main()
