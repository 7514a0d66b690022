"""Runs staging on this machine until Ctrl-C, and prints a link to a page that plays a sound through it."""

import argparse
import contextlib
import json
import os
import shlex
import shutil
import sys
import tempfile
import time
import tomllib
from pathlib import Path

from launcher import Json, Lab, LabError, report
from page_server import serve_page

STAGING = Path(__file__).resolve().parent.parent
PERMISSIONS = {
    "genesis-shim": "execute:genesis subscribe:genesis.jobs publish:genesis.results",
    "nvm": "execute:nvm subscribe:nvm.jobs read:nvm.* publish:nvm.results publish:nvm.artifacts publish:nvm.streams",
    "bowlnet": "execute:bowlnet subscribe:bowlnet.jobs read:nvm.* publish:bowlnet.features",
    "page": "publish:input.audio publish:nvm.artifacts read:nvm.* read:bowlnet.* read:sound.failed",
}
# `flask run` cannot report the free port that it got.
FLASK = """
import json, sys
sys.path.insert(0, sys.argv[1])
from app import app
from werkzeug.serving import make_server
server = make_server("127.0.0.1", 0, app, threaded=True)
print(json.dumps({"port": server.port}), flush=True)
server.serve_forever()
"""


def toml_value(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {toml_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml_value, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


def local_config(file: str, local: Json) -> str:
    """Returns one of staging's files without TLS, and with the addresses, paths and credentials in `local`."""
    try:
        config = tomllib.loads((STAGING / file).read_text())
    except tomllib.TOMLDecodeError as error:
        raise LabError(f"{STAGING / file}: {error}") from error
    for key, value in local.items():
        config[key] = config.get(key, {}) | value if isinstance(value, dict) else value
    return "".join(f"{key} = {toml_value(value)}\n" for key, value in config.items() if key not in ("tls", "ca_file"))


def issue_token(lab: Lab, name: str) -> Path:
    file = lab.directory / f"{name}.token"
    claims = ["--tenant=local", f"--subject={name}", *(f"--permission={item}" for item in PERMISSIONS[name].split())]
    lab.arqon("token", "--key", lab.directory / "cluster/token.pem", *claims, "--ttl=90d", "--out", file)
    return file


def start_cluster(lab: Lab) -> Json:
    data = lab.directory / "cluster"
    lab.arqon("up", "--prepare", "--data", data)
    for file in list(data.glob("*.toml")):
        sample = "shield.toml" if file.stem == "shield" else "node.toml"
        file.write_text(local_config(sample, tomllib.loads(file.read_text())))
    cluster = lab.start("cluster", lab.program, "up", "--data", data, "--json")
    report("started three nodes and the Shield; compiling the policies")
    lab.arqon("apply", "-f", STAGING / "bus", "--server", cluster["server"], "--token-file", data / "token")
    report("applied the topics, circuits and policies in staging/bus")
    return cluster


def start_operators(lab: Lab, cluster: Json) -> None:
    def start(name: str, file: str, local: Json, *command: str | Path) -> None:
        own = {"token_file": str(issue_token(lab, name)), "admin_listen": "127.0.0.1:0"}
        lab.start_operator(name, local_config(file, local | own), *command)

    flask = lab.start("genesis-engine", sys.executable, "-c", FLASK, STAGING / "genesis-engine/webserver")
    shim = {"servers": cluster["server"].split(","), "url": f"http://127.0.0.1:{flask['port']}/distill"}
    start("genesis-shim", "http-shim.toml", shim, lab.program, "operator", "http")
    for name in ("nvm", "bowlnet"):
        start(name, f"bench/{name}.toml", {"servers": [cluster["shield"]]}, lab.program.with_name(f"{name}-operator"))
    report("started the Flask worker, its shim, nvm and bowlnet")


def announce(lab: Lab, cluster: Json, page: str, as_json: bool) -> None:
    token_file = str(lab.directory / "cluster/token")
    if as_json:
        pids = {name: process.pid for name, process in lab.processes.items()}
        pids |= zip(("node-1", "node-2", "node-3", "shield"), cluster["pids"], strict=True)
        document = {"page": page, "directory": str(lab.directory), "token_file": token_file, "pids": pids}
        print(json.dumps(document | {key: cluster[key] for key in ("server", "shield", "console_login")}), flush=True)
        return
    print(
        f"\n  play a sound  {page}\n  console       {cluster['console_login']}  (signs you in once)\n"
        f"  logs          {lab.directory}\n\nIn another terminal:\n\n"
        f"  export PATH={shlex.quote(str(lab.program.parent))}:$PATH\n"
        f"  export ARQON_SERVER={cluster['server']}\n  export ARQON_TOKEN=$(cat {shlex.quote(token_file)})\n\n"
        "Ctrl-C stops staging and deletes its data.",
        flush=True,
    )


def watch(lab: Lab) -> None:
    """Waits until a process exits. `arqon up` restarts nodes and the Shield itself, and logs which."""
    with (lab.directory / "cluster.log").open(errors="replace") as log:
        while True:
            for line in log.readlines():
                if "restarting it" in line:
                    report(line.rstrip())
            lab.check_running()
            time.sleep(0.2)


def main() -> int:
    epilog = "ARQON_PROGRAM names a prebuilt arqon, with nvm-operator and bowlnet-operator beside it."
    parser = argparse.ArgumentParser(prog="staging/run", description=__doc__, epilog=epilog, allow_abbrev=False)
    parser.add_argument("--json", action="store_true", help="print one JSON document when staging is ready")
    arguments = parser.parse_args()
    lab = Lab(Path(os.environ["ARQON_PROGRAM"]).resolve(), Path(tempfile.mkdtemp(prefix="arqon-staging-")))
    try:
        cluster = start_cluster(lab)
        start_operators(lab, cluster)
        page = serve_page(cluster["shield"], issue_token(lab, "page").read_text().strip())
        announce(lab, cluster, page, arguments.json)
        watch(lab)
    except KeyboardInterrupt:
        with contextlib.suppress(OSError):  # The terminal may be gone.
            report("stopping; press Ctrl-C again to kill the processes")
    except (LabError, OSError) as error:
        report(f"staging: {error}\nstaging: stopping; the logs stay in {lab.directory}")
        return 1
    finally:
        lab.stop()
    shutil.rmtree(lab.directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
