"""The commands of docs/guides/apps.md and README.md run as shown."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from arqonbus import LocalBus

ROOT = Path(__file__).parents[4]
# SQLite has no server that could count, so each Python process logs its connections.
LOG_CONNECTIONS = """
import sys

def log(event, arguments):
    if event == "sqlite3.connect" and sys.argv[0] != "database.py":
        with open("calls.log", "a") as calls:
            calls.write("database \\n")

sys.addaudithook(log)
"""


def blocks(name, kind):
    return re.findall(rf"(?s)```{kind}\n(.*?)```", (ROOT / name).read_text())


def follow(name, local_bus, tmp_path, first_commands="", last_commands=""):
    """Runs the page's commands, checks that they print its `text` blocks, and returns their output."""
    script = "trap 'jobs -p | xargs -r kill; wait' EXIT\n" + first_commands + "".join(blocks(name, "sh"))
    script = script.replace("http://127.0.0.1:7715", local_bus.info["console_url"].rstrip("/")) + last_commands
    # The page tells the reader to wait until each process logs "running".
    wait = r"\1 2>\2.log &\nuntil grep -qs running \2.log; do kill -0 $!; sleep 0.1; done"
    script = re.sub(r"(?m)^((?:VERSION=|python )(\w+).*) &$", wait, script)
    script = re.sub(r"(?m)^(.*)  # exits with (\d)$", r"\1 && exit 1 || test $? = \2", script)
    path = f"{Path(local_bus.program).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    command = ["timeout", "--foreground", "4m", "bash", "-exo", "pipefail", "-c", script]
    environment = local_bus.environment | {"PATH": path, "no_proxy": "127.0.0.1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for line in "".join(blocks(name, "text")).splitlines():
        assert line in done.stdout + done.stderr, done.stdout
    return done.stdout


@pytest.mark.full
def test_the_guide(local_bus, tmp_path):
    guide, shop = "docs/guides/apps.md", tmp_path / "examples/shop"
    shutil.copytree(ROOT / "examples/shop", shop)
    (tasks,) = blocks(guide, "python")
    assert (shop / "tasks.py").read_text().endswith(tasks)
    (tmp_path / "sitecustomize.py").write_text(LOG_CONNECTIONS)
    log_commands = """
        export PYTHONPATH=$PWD${PYTHONPATH:+:$PYTHONPATH}
        arqon() { echo "arqon $*" >> calls.log; command arqon "$@"; }
    """
    follow(guide, local_bus, tmp_path, first_commands=log_commands)

    calls = {}
    for part in (shop / "calls.log").read_text().split("arqon ")[1:]:
        command, *lines = part.splitlines()
        calls[command] = Counter(line.split()[0] for line in lines)
    assert calls.pop("publish thank.jobs --wait") == {"database": 20, "model": 20, "mail": 20}
    assert calls.pop("app release shop@2") == {}
    # A step that runs on the new version also runs on the live one.
    assert calls.pop("app release shop@3") == {"model": 6}
    assert calls.pop("app release shop@4") == {"database": 40, "model": 6}
    assert calls.pop("app release shop@5") == {"model": 40}
    assert not any(calls.values()), calls


def test_the_readme(tmp_path):
    for kind, file in [("python", "tasks.py"), ("yaml", "circuit.yaml")]:
        (text,) = blocks("README.md", kind)
        (tmp_path / file).write_text(text)
    derive = """
        arqon topic create orders.large
        arqon circuit apply -f circuit.yaml
        echo '{"customer": "bo", "price": 7777}' | arqon publish bill.jobs
        arqon consume orders.large --from earliest --limit 1
    """
    with LocalBus() as local_bus:
        output = follow("README.md", local_bus, tmp_path, last_commands=derive)
    assert '"state":"succeeded"' in output
    assert '{"customer": "bo", "price": 7777}\n' in output
    assert output.count("charging ada 1999 cents") == 1 and "1998 cents" not in output
