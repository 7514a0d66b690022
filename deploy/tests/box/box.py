"""A Debian 13 machine with its own namespaces and cgroups, and no route out."""

import os
import secrets
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from namespaces import Namespaces, eventually
from package_builds import PROGRAM, REPOSITORY, TARGET

HERE = Path(__file__).parent
ROOTS = TARGET / "deploy-roots"
CGROUPS = Path("/sys/fs/cgroup")
ENTER_CGROUPS = 'for file in $0; do echo $$ >"$file"; done; exec "$@"'


def create_cgroups():
    """One in each hierarchy. With cgroup v1 they are below the caller's, whose limits still apply."""
    name = f"arqon-box-{secrets.token_hex(4)}"
    if (CGROUPS / "cgroup.controllers").exists():
        groups = [CGROUPS / name]
    else:
        own = (line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        groups = [CGROUPS / (kind.removeprefix("name=") or "unified") / path[1:] / name for kind, path in own]
        groups = [group for group in groups if group.parent.exists()]
    for group in groups:
        group.mkdir()
        if (group / "cgroup.clone_children").exists() and (group / "cpuset.cpus").exists():
            for file in "cpuset.cpus", "cpuset.mems":
                (group / file).write_text((group.parent / file).read_text())
            (group / "cgroup.clone_children").write_text("1")
        (group / "services").mkdir()
    return groups


def remove_cgroup(group):
    """Fails while its processes are still ending."""
    with suppress(OSError):
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
    return not group.exists()


class Box(Namespaces):
    """It can write only `directory`, and reads the repository and the build directory at their usual paths."""

    def __init__(self, directory):
        subprocess.run([HERE / "roots", ROOTS], check=True)
        (directory / "bin").mkdir()
        shutil.copy(PROGRAM, directory / "bin/arqon")
        tools = f"{TARGET}/deploy-tools/bin"
        environment = {
            "PATH": f"{directory}/bin:/usr/sbin:/usr/bin:{tools}",
            "HOME": str(directory),
            "LC_ALL": "C.UTF-8",
        }
        self.cgroups = create_cgroups()
        unshare = ["unshare", "--cgroup", "--net", "--mount", "--ipc", "--uts", "--pid", "--kill-child"]
        boot = [HERE / "boot", ROOTS / "host", directory, REPOSITORY, TARGET]
        super().__init__(directory, environment, [*self.enter_cgroups("."), *unshare, *boot])
        self.pid = int(Path(f"/proc/{self.init.pid}/task/{self.init.pid}/children").read_text())
        for group in self.cgroups:
            if group.parent == CGROUPS:
                (group / "services/cgroup.procs").write_text(str(self.init.pid))

    def __exit__(self, *_):
        super().__exit__()
        eventually(lambda: all(list(map(remove_cgroup, self.cgroups))))
        # The logs stay.
        for name in "bin", "var-lib":
            shutil.rmtree(self.directory / name, ignore_errors=True)

    def enter_cgroups(self, child):
        return ["sh", "-ec", ENTER_CGROUPS, " ".join(str(group / child / "cgroup.procs") for group in self.cgroups)]

    def inside(self, command, cwd=None):
        enter = ["nsenter", f"--target={self.pid}", "--cgroup", "--net", "--mount", "--ipc", "--uts", "--pid"]
        return [*self.enter_cgroups("services"), *enter, "env", f"--chdir={cwd or self.directory}", *map(str, command)]
