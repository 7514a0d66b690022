"""Executes embeddings.ipynb with this interpreter and checks its outputs. `--save` stores them in the notebook."""

import re
import sys
import tempfile
from pathlib import Path

import nbformat
from nbclient import NotebookClient
from traitlets.config import Config

FILE = Path(__file__).with_name("embeddings.ipynb")

notebook = nbformat.read(FILE, as_version=4)  # type: ignore[no-untyped-call]
with tempfile.TemporaryDirectory() as directory:
    config = Config(KernelManager={"transport": "ipc", "ip": f"{directory}/kernel"})
    client = NotebookClient(notebook, config=config, timeout=600, record_timing=False, coalesce_streams=True)
    client.execute(cwd=directory)
outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
text = "\n".join(output.get("text") or output["data"]["text/plain"] for output in outputs)
print(text)


def expect(pattern: str) -> re.Match[str]:
    return re.search(pattern, text) or sys.exit(f"the notebook's output does not match {pattern!r}")


expect(r"embed\.jobs: 100%.* 384/384")
expect(r"\(384, 384\) from version 1")
assert int(expect(r"384 jobs in (\d+) model calls")[1]) < 100, "the jobs were not batched"
expect(r"embedder-2-1: 100%.* 384/384")
expect(r"384 jobs, \d+ changed")
expect(r"Worst jobs\n.*input\n.*changed .*cosine_distance .*\"text\"")
assert 0.01 < float(expect(r"Cosine distance at \$: .* max (\S+)")[1]) < 0.05
expect(r"refused: ")
expect(r"promoted embedder@2")
expect(r"served by version 2")
assert not re.search(r"Warning|Traceback|eyJ|/tmp/|/home/", text), "the output has a warning, a token or a path"

if sys.argv[1:] == ["--save"]:
    nbformat.write(notebook, FILE)  # type: ignore[no-untyped-call]
