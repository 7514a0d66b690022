"""Builds the packages from ARQON_PROGRAM, checks them offline, and follows the manual with them.

Needs root, and Debian's dpkg-dev, lintian, systemd, buildah, strace, iproute2, kcat and Compose v2 as
docker-compose.
"""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest
from machines import Machines
from package_builds import REPOSITORY, build, commands, run

HOSTS = ["bus1", "bus2", "bus3"]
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


def container(image, command: list[str], mounts: str = "", environment: dict[str, str] | None = None) -> str:
    """A shell command that does an engine's work: runs `command` in the read-only image, as the image's user."""
    root, config = image
    variables = [*config["Env"], *(f"{name}={value}" for name, value in (environment or {}).items())]
    start = ["env", "-i", *variables, shutil.which("chroot"), f"--userspec={config['User']}", "--groups=", str(root)]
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


def test_the_installation_page_gives_a_result_and_upgrade_and_purge_keep_it(deb, tmp_path):
    with Machines(["workstation", *HOSTS], tmp_path) as machines:
        for name in machines.names:
            machines.run(name, f"cp {deb} .\n{commands('install.md', 'Install')}")
        machines.run("workstation", commands("install.md", "Start"))
        assert "\nHELLO\n" in machines.run("workstation", commands("install.md", "Run a job"))
        machines.run("workstation", "until arqon health --admin bus2:7721; do sleep 0.1; done")
        read = "arqon consume demo.results --from earliest --limit 1"
        assert machines.run("workstation", f". cluster/client.env; {read} --server wss://bus2:7710") == "HELLO\n"
        metrics = 'curl -fsS --cacert cluster/ca.pem -H "Authorization: Bearer $(cat cluster/metrics.token)"'
        for port in (7720, 7721):
            assert "arqon_" in machines.run("workstation", f"{metrics} https://bus3:{port}/metrics")

        machines.run("workstation", commands("install.md", "Renew"))
        for role, port in (("node", 7700), ("shield", 7710)):
            served = f"openssl s_client -connect bus1:{port} 2>&1 | openssl x509"
            renewed = f"renewed/hosts/bus1/{role}/certificate.pem"
            machines.run("workstation", f"until cmp -s <({served}) {renewed}; do sleep 0.1; done")
        assert machines.run("workstation", f". renewed/client.env; {read}") == "HELLO\n"

        machines.record_systemd("bus1")
        calls = machines.run("bus1", f"dpkg --install {deb} >/dev/null; cat /run/calls")
        assert set(calls.splitlines()) == {"--system daemon-reload"}
        machines.run("bus1", "dpkg --purge arqonbus; grep '^stop .*arqonbus-node' /run/calls; test ! -e /usr/bin/arqon")
        kept = machines.run("bus1", "stat -c %U /etc/arqonbus/node/key.pem /var/lib/arqonbus/identity")
        assert kept == "arqonbus\narqonbus\n"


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


def test_the_compose_services_give_a_result(image, tmp_path, monkeypatch):
    """Runs the commands, mounts and health checks that Compose resolves, without an engine."""
    file = REPOSITORY / "deploy/compose/compose.yaml"
    assert "kafka" not in run("docker-compose", "-f", file, "--profile", "tools", "config")
    monkeypatch.setenv("ARQON_INIT_OPTIONS", "--kafka")
    services = json.loads(run("docker-compose", "-f", file, "--profile", "tools", "config", "--format", "json"))
    services, (root, config) = services["services"], image
    version = config["Labels"]["org.opencontainers.image.version"]
    assert {service["image"] for service in services.values()} == {f"arqonbus:{version}"}

    def service(name: str, command: list[str] | None = None) -> str:
        mounts = []
        for mount in services[name]["volumes"]:
            volume, target = tmp_path / f"volume-{mount['source']}", mount["target"][1:]
            if not volume.exists():
                run("cp", "-a", root / target, volume)
            source = volume / mount.get("volume", {}).get("subpath", "")
            if source.is_file():
                (root / target).touch()
            mounts.append(f"mount --bind -o {'ro' if mount.get('read_only') else 'rw'} {source} {target}")
        for target, _, options in (tmpfs.partition(":") for tmpfs in services[name].get("tmpfs", [])):
            mounts.append(f"mount -t tmpfs -o {options or 'rw'} tmpfs .{target}")
        command = command or config["Entrypoint"] + services[name]["command"]
        return container(image, command, "\n".join(mounts), services[name].get("environment"))

    servers = [name for name in services if "profiles" not in services[name]]
    with Machines(["tools", *servers], tmp_path) as machines:
        machines.run("tools", service("init"))
        for name in servers:
            machines.run(name, f"{service(name)} &>log &")
        for name in servers:
            machines.run(name, f"until {service(name, services[name]['healthcheck']['test'][1:])}; do sleep 0.1; done")
        client = service("arqon", config["Entrypoint"])
        page = commands("packages.md", "Compose").splitlines()
        script = [re.sub("docker compose run --rm (-T )?arqon", "client", line) for line in page if " arqon " in line]
        assert machines.run("tools", "\n".join([f'client() {{ {client} "$@"; }}', *script])).endswith("\nhello\n")

        assert [mount["volume"]["subpath"] for mount in services["console"]["volumes"]] == ["ca.pem"]
        [port] = services["console"]["ports"]
        assert port["host_ip"] == "127.0.0.1"
        token = (tmp_path / "volume-config/admin.token").read_text().strip()
        curl = f"curl -fsS --oauth2-bearer {token} --connect-to ::console:{port['target']}"
        url = f"http://localhost:{port['published']}/api/v1/topics/demo.events/events"
        assert "hello" in machines.run("tools", f"{curl} {url}")

        tls = f"-X security.protocol=SASL_SSL -X ssl.ca.location={tmp_path}/volume-config/ca.pem"
        sasl = f"-X sasl.mechanism=PLAIN -X sasl.username=token -X sasl.password={token}"
        assert machines.run("tools", f"kcat -b node-1:9092 {tls} {sasl} -C -t demo.events -e -q") == "hello\n"
