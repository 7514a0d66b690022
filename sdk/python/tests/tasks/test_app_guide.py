"""The commands of docs/guides/apps.md run as shown."""

import os
import re
import subprocess
import sys
from pathlib import Path


def test_the_guide(local_bus, tmp_path):
    page = (Path(__file__).parents[4] / "docs/guides/apps.md").read_text()
    (tasks,) = re.findall(r"(?s)```python\n(.*?)```", page)
    (tmp_path / "tasks.py").write_text(tasks)
    script = "trap 'jobs -p | xargs -r kill; wait' EXIT\n" + "".join(re.findall(r"(?s)```sh\n(.*?)```", page))
    # The guide tells the reader to wait until each worker logs "running".
    wait = r"\1 2>\2.log &\nuntil grep -qs running \2.log; do kill -0 $!; sleep 0.1; done"
    script = re.sub(r"(?m)^(VERSION=(\d) .*) &$", wait, script)
    script = re.sub(r"(?m)^(.*)  # exits with (\d)$", r"\1 && exit 1 || test $? = \2", script)
    path = f"{Path(local_bus.program).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    command = ["timeout", "--foreground", "4m", "bash", "-exo", "pipefail", "-c", script]
    environment = local_bus.environment | {"PATH": path}
    output = subprocess.run(
        command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True, check=True
    ).stdout
    for line in "".join(re.findall(r"(?s)```text\n(.*?)```", page)).splitlines():
        assert line in output
    assert output.count("mail to ") == 20
