"""The commands of docs/guides/apps.md and README.md run as shown."""

import os
import re
import subprocess
import sys
from pathlib import Path

from arqonbus import LocalBus


def follow(name, local_bus, tmp_path, last_commands=""):
    """Runs the page's commands, checks that they print its `text` blocks, and returns their output."""
    page = (Path(__file__).parents[4] / name).read_text()
    (tasks,) = re.findall(r"(?s)```python\n(.*?)```", page)
    (tmp_path / "tasks.py").write_text(tasks)
    script = "trap 'jobs -p | xargs -r kill; wait' EXIT\n" + "".join(re.findall(r"(?s)```sh\n(.*?)```", page))
    for manifest in re.findall(r"(?s)```yaml\n(.*?)```", page):
        (tmp_path / "circuit.yaml").write_text(manifest)
    script = script.replace("http://127.0.0.1:7715", local_bus.info["console_url"].rstrip("/")) + last_commands
    # The page tells the reader to wait until each worker logs "running".
    wait = r"\1 2>\2.log &\nuntil grep -qs running \2.log; do kill -0 $!; sleep 0.1; done"
    script = re.sub(r"(?m)^(VERSION=(\d) .*) &$", wait, script)
    script = re.sub(r"(?m)^(.*)  # exits with (\d)$", r"\1 && exit 1 || test $? = \2", script)
    path = f"{Path(local_bus.program).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    command = ["timeout", "--foreground", "4m", "bash", "-exo", "pipefail", "-c", script]
    environment = local_bus.environment | {"PATH": path, "no_proxy": "127.0.0.1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for line in "".join(re.findall(r"(?s)```text\n(.*?)```", page)).splitlines():
        assert line in done.stdout + done.stderr
    return done.stdout


def test_the_guide(local_bus, tmp_path):
    assert follow("docs/guides/apps.md", local_bus, tmp_path).count("mail to ") == 20


def test_the_readme(tmp_path):
    derive = """
        arqon topic create loans.large
        arqon circuit apply -f circuit.yaml
        echo '{"amount": 7777}' | arqon publish approve.jobs
        arqon consume loans.large --from earliest --limit 1
    """
    with LocalBus() as local_bus:
        output = follow("README.md", local_bus, tmp_path, derive)
    assert '"state":"succeeded"' in output
    assert output.endswith('{"amount": 7777}\n')
