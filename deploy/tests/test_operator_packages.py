"""Installs every operator from its package or wheel as the manual says, and runs staging's circuits with them.

Needs what test_packages.py needs, the Rust operators beside ARQON_PROGRAM, and the SDK's wheel in ARQON_WHEELS (by
default, in this virtual environment's directory).
"""

import base64
import json
import os
import re
import shutil
import sys
import tomllib
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml
from machines import Machines
from package_builds import REPOSITORY, build, commands, run

STAGING = REPOSITORY / "staging"
CONFIGS = "/etc/arqonbus-operators"
WHEELS = ["instrument", "optical", "qml"]
DEVICE_GROUPS = {"nvm": ["audio"], "bowlnet": ["audio"], "instrument": ["dialout", "plugdev"], "optical": ["video"]}
PROGRAMS = ["nvm", "bowlnet", "helios", *WHEELS, "http-shim", "grpc-shim"]

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="namespaces and package installation need root")


@pytest.fixture(scope="module")
def out(tmp_path_factory):
    """The packages and wheels, with the wheels' dependencies, because the machine has no network."""
    out = tmp_path_factory.mktemp("operators")
    build(out, "deb", "operators")
    [sdk] = Path(os.environ.get("ARQON_WHEELS", sys.prefix)).glob("arqonbus-*.whl")
    sources = [REPOSITORY / "operators" / name for name in WHEELS]
    run(sys.executable, "-m", "pip", "wheel", "--wheel-dir", out, sdk, *sources)
    yield out
    shutil.rmtree(out)


@pytest.fixture(scope="module")
def host(out):
    """Runs a script on a machine that has the operators, a node with staging's tenant, a Shield, and Genesis."""
    with Machines(["host"], out) as machines:
        offline = f"export PIP_NO_INDEX=1 PIP_FIND_LINKS={out} PIP_COMPILE=0"
        machines.run("host", f"cd {out}; {offline}\n{commands('operators.md', 'Install')}")
        client = ". cluster/client.env; export ARQON_TOKEN_FILE=admin.token"
        script = f"""
            {sys.executable} -B {STAGING}/genesis-engine/webserver/app.py &>/var/log/genesis.log &
            arqon cluster init --host localhost --out cluster; cp cluster/{{ca,token}}.pem .
            tar -C cluster/hosts/localhost --owner=arqonbus --group=arqonbus -c . | tar -C /etc/arqonbus -x
            systemctl enable --now arqonbus-node arqonbus-shield
            until arqon health --admin localhost:7720 && arqon health --admin localhost:7721; do sleep 0.1; done
            arqon token --key token.pem --tenant default --subject ada --role admin --permission admin:cluster \\
                --out admin.token
            install -m 640 -g arqonbus-operator ca.pem admin.token {CONFIGS}
            {client}; arqon apply -f {STAGING}/bus"""
        machines.run("host", script)
        yield lambda script: machines.run("host", f"{client}\n{script}")


def write(name: str, text: str) -> str:
    """A command that writes a configuration file, with the local Shield in place of staging's."""
    return f"cat >{name} <<'END'\n{text.replace('bus.staging.example:443', 'localhost:7710')}\nEND\n"


def start(host, program: str, name: str, config: str, probe: str = "") -> None:
    unit = f"arqonbus-{program}@{name}"
    host(f"""{write(f"{CONFIGS}/{name}.toml", config)}
        systemctl enable --now {unit}
        until arqon health {probe} --config {CONFIGS}/{name}.toml 2>/dev/null; do
            kill -0 $(cat /run/{unit}.pid) && ((SECONDS < 120)) || {{ cat /var/log/{unit}.log; exit 1; }}
            sleep 0.2
        done""")


def first(host, topic: str) -> dict:
    return json.loads(host(f"arqon consume {topic} --from earliest --limit 1"))


def test_lintian_reports_only_the_lack_of_man_pages(out):
    run("lintian", "--fail-on=error,warning", "--suppress-tags=no-manual-page", *out.glob("arqonbus-operators_*.deb"))


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_unit_is_hardened_and_only_a_rig_has_devices(host, program):
    unit = f"arqonbus-{program}@sample.service"
    assert host(f"systemd-analyze verify {unit} 2>&1") == ""
    report = json.loads(host(f"systemd-analyze security --offline=true --threshold=30 --json=short {unit}"))
    checks = {check["json_field"]: check for check in report}
    has_devices = not checks["PrivateDevices"]["set"] and "no device ACL" in checks["DeviceAllow"]["description"]
    assert has_devices == (program in DEVICE_GROUPS)


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_unit_starts_from_its_sample_and_serves_health_and_metrics(host, program):
    name, address = f"sample-{program}", f"127.0.0.1:{7800 + PROGRAMS.index(program)}"
    keys = {"servers": ["localhost:7700"], "ca_file": "ca.pem", "token_file": "admin.token"}
    keys |= {"admin_listen": address, "jobs_topic": f"{name}.jobs", "operator_id": name}
    sample = host(f"grep -Ev '^({'|'.join(keys)}) =' /usr/share/doc/arqonbus-operators/examples/{program}.toml")
    config = "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()) + sample
    host(f"arqon topic create {name}.jobs {'--exclusive' * (program in DEVICE_GROUPS)}")
    if program == "qml":
        host("arqon topic create qml.streams")
    # No gRPC service runs, so its shim does not become ready.
    start(host, program, name, config, "--live" if program == "grpc-shim" else "")
    assert "arqon_operator_" in host(f"curl -fsS http://{address}/metrics")
    pid = host(f"cat /run/arqonbus-{program}@{name}.pid").strip()
    groups = host(f"ps -o supgrp:200= -p {pid}").strip().split(",")
    assert set(groups) == {f"arqon-{name}", *DEVICE_GROUPS.get(program, [])}
    host(f"kill {pid}; while kill -0 {pid}; do sleep 0.1; done")


def test_an_operator_reads_only_the_files_that_its_configuration_names(host):
    for name, other in ("left", "right"), ("right", "left"):
        config = f'ca_file = "ca.pem"\ntoken_file = "{name}.token"  # not "{other}.token"'
        host(f"""{write(f"{name}.toml", config)}
            cp admin.token {name}.token; install -m 640 -g arqonbus-operator {name}.toml {name}.token {CONFIGS}""")
    host("systemctl enable --now arqonbus-operator-files@left arqonbus-operator-files@right")
    as_left = "setpriv --reuid arqonbus-operator --regid arqon-left --clear-groups"
    readable = host(f"cd {CONFIGS}; {as_left} find ca.pem admin.token left.* right.* -readable")
    assert readable.split() == ["ca.pem", "left.token", "left.toml"]


def test_a_picture_goes_through_the_shim_of_the_tunnel(host):
    tunnel = STAGING / "genesis-engine/tunnel"
    config = (tunnel / "genesis.toml").read_text()
    url = urlsplit(tomllib.loads(config)["url"])
    rule, _catch_all = yaml.safe_load((tunnel / "cloudflared.yml").read_text())["ingress"]
    assert rule["hostname"] == url.hostname and re.search(rule["path"], url.path)
    host(f"cd {CONFIGS}; cp -p admin.token genesis.token; echo unused | tee access-client-{{id,secret}}")
    start(host, "http-shim", "genesis", config.replace(f"https://{url.hostname}", rule["service"]))
    image = base64.b64encode((REPOSITORY / "examples/assets/checkerboard-00.png").read_bytes()).decode()
    host(f"arqon publish input.assets <<<'{json.dumps({'id': 'a', 'image': image, 'width': 109, 'height': 91})}'")
    assert first(host, "genesis.results")["seed"]["cell_px"] == 34


def test_a_sound_goes_through_the_rig_unless_it_has_too_much_energy(host):
    def play(name: str, seconds: float) -> None:
        wav = host(f"sox -n -b 16 a.wav synth {seconds} sine 440; arqon artifact put nvm.jobs a.wav").strip()
        host(f"arqon publish input.audio <<<'{json.dumps({'id': name, 'wav': wav})}'")

    host(commands("environments.md", "Circuits and the rig"))
    host(write("nvm.toml", (STAGING / "bench/nvm.toml").read_text()) + commands("operators.md", "Start"))
    host(f"install -m 640 -g arqonbus-operator bowlnet.token {CONFIGS}")
    start(host, "bowlnet", "bowlnet", (STAGING / "bench/bowlnet.toml").read_text())
    play("long", 10)
    assert "limits.joules" in first(host, "nvm.results")["error"]
    play("short", 0.5)
    features = first(host, "bowlnet.features")
    assert features["job_id"] == "short" and features["bowls"]
    runs = json.loads(host("arqon queue budget nvm.jobs --json"))["runs"]
    assert (runs["spent"], runs["left"]) == (1, 999)
    assert json.loads(host("arqon operator stop nvm --now --json"))["silent"]
    host(commands("operators.md", "Devices"))


@pytest.mark.parametrize("limits", [None, {"seconds": 9}, {"seconds": 9, "joules": None}, {"seconds": 9, "joules": 3}])
def test_the_safety_policy_blocks_a_job_without_a_safe_limit(host, limits):
    job = json.dumps({"text": "hello", "limits": limits})
    assert "limits.joules must be a number of at most 2" in host(f"! arqon publish nvm.jobs <<<'{job}' 2>&1")


def test_an_upgrade_restarts_nothing_and_a_purge_stops_operators_and_keeps_their_files(out, tmp_path):
    with Machines(["host"], tmp_path) as machines:
        machines.run("host", f"dpkg --install {out}/*.deb; touch {CONFIGS}/nvm.toml")
        machines.record_systemd("host")
        calls = machines.run("host", f"dpkg --install {out}/arqonbus-operators_*.deb >/dev/null; cat /run/calls")
        assert set(calls.splitlines()) == {"--system daemon-reload"}
        calls = machines.run("host", f"dpkg --purge arqonbus-operators; cat {CONFIGS}/nvm.toml /run/calls")
        assert "stop arqonbus-*@*.service" in calls
