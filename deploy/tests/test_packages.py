"""Builds the packages from ARQON_PROGRAM, and checks them offline.

Needs root, and Debian's dpkg-dev, lintian, systemd, buildah, strace and iproute2.
"""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest
from machines import Machines
from package_builds import REPOSITORY, build, run

UNITS = ["arqonbus-node", "arqonbus-shield", "arqonbus-shield-files"]

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="namespaces and package installation need root")


@pytest.fixture(scope="module")
def out(tmp_path_factory):
    directory = tmp_path_factory.mktemp("packages")
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def deb(out) -> Path:
    return build(out, "deb")[0]


@pytest.fixture(scope="module")
def image(out):
    """The root directory and the configuration of the image, as loaded from its archive."""
    storage = out / "storage.conf"
    storage.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{out}/graph"\nrunroot = "{out}/run"\n')
    environment = {"CONTAINERS_STORAGE_CONF": str(storage), "BUILDAH_ISOLATION": "chroot"}
    [archive] = build(out, "--base", "scratch", "image", **environment)
    container = run("buildah", "from", "--quiet", f"docker-archive:{archive}", **environment).strip()
    config = json.loads(run("buildah", "inspect", container, **environment))["OCIv1"]["config"]
    return Path(run("buildah", "mount", container, **environment).strip()), config


def container(image, command: list[str], mounts: str) -> str:
    """A shell command that does an engine's work: runs `command` in the read-only image, as the image's user."""
    root, config = image
    start = [
        "env",
        "-i",
        *config["Env"],
        shutil.which("chroot"),
        f"--userspec={config['User']}",
        "--groups=",
        str(root),
    ]
    script = f"""
        mkdir -p {root}/proc {root}/dev; touch {root}/etc/hosts
        mount --bind -o ro {root} {root}; cd {root}
        mount -t proc proc proc; mount --rbind /dev dev; mount --bind /etc/hosts etc/hosts
        {mounts}
        exec {shlex.join(start + command)} "$@"
    """
    return shlex.join(["unshare", "--mount", "sh", "-ec", script, "container"])


def test_builds_are_reproducible(deb, out, tmp_path):
    [tarball] = build(out, "tarball")
    for first, second in zip([deb, tarball], build(tmp_path, "deb", "tarball"), strict=True):
        run("cmp", first, second)
    run("tar", "-C", tmp_path, "--strip-components=1", "-xf", tarball)
    assert run(tmp_path / "bin/arqon", "--version") == run(os.environ["ARQON_PROGRAM"], "--version")


def test_lintian_reports_no_error_or_warning(deb):
    print(run("lintian", "--fail-on", "error,warning", deb))


@pytest.fixture(scope="module")
def installed(deb, out):
    with Machines(["host"], out) as machines:
        machines.run("host", f"dpkg --install {deb}")
        yield lambda script: machines.run("host", script)


@pytest.mark.parametrize("unit", UNITS)
def test_the_unit_is_valid_and_hardened(installed, unit):
    assert installed(f"systemd-analyze verify {unit}.service 2>&1") == ""
    print(installed(f"systemd-analyze security --offline=true --threshold=20 {unit}.service | tail -1"))


def test_the_units_allow_every_system_call_of_node_and_shield(installed):
    def calls(group: str) -> set[str]:
        names = installed(f"systemd-analyze syscall-filter {group}").splitlines()[1:]
        names = [name.strip() for name in names if name.strip() and "#" not in name]
        return set().union(*(calls(name) if name.startswith("@") else {name} for name in names))

    installed("""
        arqon cluster init --host localhost --data data --out traced; . traced/client.env
        for role in node shield; do
            strace -f -c -U name -o $role.calls arqon $role --config traced/hosts/localhost/$role.toml &>$role.log &
        done
        until arqon health --admin localhost:7720 && arqon health --admin localhost:7721; do sleep 0.1; done
        arqon topic create a.jobs
        echo job | arqon publish a.jobs --server wss://localhost:7710
        arqon work a.jobs --group g --limit 1 --exec cat
        for tracer in $(jobs -p); do kill $(ps -o pid= --ppid $tracer); done; wait""")
    for role in ("node", "shield"):
        unit = (REPOSITORY / f"deploy/packages/systemd/arqonbus-{role}.service").read_text()
        allow, deny = re.findall(r"^SystemCallFilter=~?(.*)", unit, re.MULTILINE)
        allowed = calls(allow).difference(*map(calls, deny.split()))
        used = set(re.findall(r"^\w+$", installed(f"cat {role}.calls"), re.MULTILINE)) - {"syscall", "total"}
        assert "listen" in used and used - allowed == set()
        assert role == "shield" or {"io_uring_setup", "io_uring_enter", "io_uring_register"} <= allowed


def test_the_deb_runs_the_demo_without_root_or_the_checkout(installed):
    demo = "setpriv --reuid nobody --regid nogroup --clear-groups arqon demo --jobs 60"
    print(installed(f"unshare --mount sh -ec 'mount -t tmpfs hidden {REPOSITORY}; TMPDIR=/var/tmp {demo}'"))


def test_the_image_runs_the_demo_without_root(image, installed):
    config = image[1]
    assert config["User"] == "10001:10001"
    print(installed(container(image, [*config["Entrypoint"], "demo", "--jobs", "60"], "mount -t tmpfs tmp tmp")))
