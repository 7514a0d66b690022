"""Runs two circuits on three nodes with the real operators, and kills a node in the middle of a pulse."""

import argparse
import base64
import contextlib
import json
import math
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
import wave
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

EXAMPLES = Path(__file__).resolve().parent.parent
SOUND_COUNT = 6
RATE = 48_000
TIMEOUT_SECONDS = 120
OUTPUTS = {"pictures": "genesis.results", "sounds": "bowlnet.features"}

Json = dict[str, Any]


class LabError(Exception):
    """A step failed. The message says which."""


def report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


class Lab:
    """A cluster and its operators, with their files in `directory`."""

    def __init__(self, program: Path, directory: Path) -> None:
        self.program, self.directory = program, directory
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ARQON")}
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self.console_login = ""

    def start(self, name: str, *command: str | Path) -> Json:
        """Starts a process, and returns the document that it prints when it is ready."""
        log = self.directory / f"{name}.log"
        with log.open("w") as errors:
            process = subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=errors, text=True)
        self.processes[name] = process
        assert process.stdout is not None
        for line in process.stdout:
            document: Json = json.loads(line)
            if document.get("ready", True):
                return document
        raise LabError(f"{name} did not start: {log.read_text().strip()[-500:]}")

    def start_operator(self, name: str, config: str, *command: str | Path) -> None:
        file = self.directory / f"{name}.toml"
        file.write_text(config)
        self.start(name, *command, "--config", file)

    def arqon(self, *arguments: str | Path, stdin: str = "") -> str:
        command = [self.program, *arguments]
        ended = subprocess.run(command, env=self.environment, input=stdin, capture_output=True, text=True, check=False)
        if ended.returncode != 0:
            raise LabError(f"arqon {' '.join(map(str, arguments))}: {ended.stderr.strip()}")
        return ended.stdout

    def query(self, *arguments: str) -> Json:
        document: Json = json.loads(self.arqon(*arguments, "--json"))
        return document

    def events(self, topic: str) -> list[Json]:
        lines = self.arqon("consume", topic, "--from", "earliest", "--stop-at-end", "--json")
        return [json.loads(line) for line in lines.splitlines()]

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        """Polls `holds`. Commands may fail meanwhile, because a node is down."""
        deadline, problem = time.monotonic() + TIMEOUT_SECONDS, ""
        while time.monotonic() < deadline:
            if ended := [name for name, process in self.processes.items() if process.poll() is not None]:
                raise LabError(f"{ended[0]} has exited")
            try:
                if holds():
                    return
            except LabError as error:
                problem = f": {error}"
            time.sleep(0.1)
        raise LabError(f"timed out waiting until {what}{problem}")

    def stop(self) -> None:
        for process in reversed(self.processes.values()):
            process.terminate()
            process.wait()


def set_up(lab: Lab, device: str) -> list[int]:
    """Starts everything, and returns the process ids of the nodes."""
    cluster = lab.start("cluster", lab.program, "up", "--data", lab.directory / "cluster", "--json")
    lab.environment |= {"ARQON_SERVER": cluster["server"], "ARQON_TOKEN": cluster["token"]}
    lab.console_login = cluster["console_login"]
    for topic in ("input.assets", "input.audio", "genesis.jobs"):
        lab.arqon("topic", "create", topic)
    lab.arqon("topic", "create", "nvm.jobs", "--exclusive")
    lab.arqon("queue", "set", "nvm.jobs", "--require-silence")
    lab.arqon("topic", "create", "bowlnet.jobs", "--results", "bowlnet.features")
    lab.arqon("queue", "budget", "nvm.jobs", "--runs", str(SOUND_COUNT))
    lab.arqon("circuit", "apply", "-f", EXAMPLES / "circuits/assets.yaml", "-f", EXAMPLES / "lab/sound.yaml")

    worker = lab.start("genesis-worker", lab.program, "genesis-worker", "--listen", "127.0.0.1:0", "--json")
    shim = f"""
        servers = {json.dumps(cluster["server"].split(","))}
        operator_id = "genesis"
        operator_type = "genesis"
        version = "1"
        jobs_topic = "genesis.jobs"
        url = "{worker["listening"]}/distill"
    """
    lab.start_operator("genesis", shim, lab.program, "operator", "http")
    nvm = f'calibration = "lab-1"\n[settings]\ndevice = {json.dumps(device)}\n'
    lab.start_operator("nvm", nvm, lab.program.with_name("nvm-operator"))
    lab.start_operator("bowlnet", "", lab.program.with_name("bowlnet-operator"))
    report(f"started three nodes and the operators genesis, nvm (on {device}) and bowlnet")
    pids: list[int] = cluster["pids"]
    return pids


def picture(file: Path) -> Json:
    content = file.read_bytes()
    width, height = struct.unpack(">II", content[16:24])
    return {"id": file.stem, "image": base64.b64encode(content).decode(), "width": width, "height": height}


def sound(lab: Lab, index: int) -> Json:
    """Stores a fading tone of half a second as an artifact."""
    file, frequency = lab.directory / f"tone-{index}.wav", 220 * 1.5**index
    samples = (math.sin(2 * math.pi * frequency * n / RATE) * math.exp(-8 * n / RATE) for n in range(RATE // 2))
    with wave.open(str(file), "wb") as wav:
        wav.setparams((1, 2, RATE, 0, "NONE", ""))
        wav.writeframes(b"".join(struct.pack("<h", round(16_000 * sample)) for sample in samples))
    return {"id": file.stem, "wav": lab.arqon("artifact", "put", "nvm.jobs", file).strip()}


def kill_leader_during_pulse(lab: Lab, pids: list[int]) -> int:
    leader: int = lab.query("topic", "describe", "nvm.jobs")["partitions"][0]["leader_node"]

    def is_firing() -> bool:
        budget = lab.query("queue", "budget", "nvm.jobs")
        # A device that answers at once may have finished every pulse.
        return bool((budget["holder"] or {}).get("firing") or budget["runs"]["left"] == 0)

    lab.wait_until("nvm fires", is_firing)
    os.kill(pids[leader - 1], signal.SIGKILL)
    report(f"killed node {leader}, the leader of nvm.jobs")
    return leader


def payload(event: Json) -> Json:
    document: Json = json.loads(event["payload"]) if isinstance(event["payload"], str) else event["payload"]
    return document


def check(inputs: list[Json], outputs: list[Json]) -> Json:
    succeeded = Counter(payload(event).get("job_id") for event in outputs if event["outcome"] == "succeeded")
    wrong = [item["id"] for item in inputs if succeeded[item["id"]] != 1]
    return {"inputs": len(inputs), "outputs": len(outputs), "without_one_output": wrong}


def run(lab: Lab, device: str) -> Json:
    pids = set_up(lab, device)
    inputs = {
        "pictures": [picture(file) for file in sorted((EXAMPLES / "assets").glob("*.png"))],
        "sounds": [sound(lab, index) for index in range(SOUND_COUNT)],
    }
    for topic, items in (("input.audio", inputs["sounds"]), ("input.assets", inputs["pictures"])):
        lab.arqon("publish", topic, stdin="".join(json.dumps(item) + "\n" for item in items))
    report(f"published {len(inputs['pictures'])} pictures and {SOUND_COUNT} sounds")
    killed = kill_leader_during_pulse(lab, pids)

    def is_done() -> bool:
        # A sound whose pulse failed has no features.
        failed = {"sounds": sum(event["outcome"] != "succeeded" for event in lab.events("nvm.results"))}
        return all(len(lab.events(OUTPUTS[name])) + failed.get(name, 0) >= len(inputs[name]) for name in OUTPUTS)

    lab.wait_until("every input has an output", is_done)
    outputs = {name: lab.events(topic) for name, topic in OUTPUTS.items()}
    summary: Json = {name: check(inputs[name], outputs[name]) for name in OUTPUTS}
    pulses = lab.query("queue", "budget", "nvm.jobs")["runs"]["spent"]
    is_ok = all(not part["without_one_output"] and part["inputs"] == part["outputs"] for part in summary.values())
    last = (outputs["sounds"] or lab.events("nvm.results"))[-1]
    trace = lab.arqon("trace", f"{last['topic']}/{last['partition']}/{last['offset']}")
    return {"ok": is_ok and pulses == SOUND_COUNT, "killed_node": killed, "pulses": pulses, **summary, "trace": trace}


def show(summary: Json) -> None:
    for name, topic in OUTPUTS.items():
        part = summary[name]
        wrong = f"; not exactly one for {', '.join(part['without_one_output'])}" if part["without_one_output"] else ""
        print(f"{part['inputs']} {name} in, {part['outputs']} results on {topic}{wrong}")
    print(f"{summary['pulses']} pulses for {SOUND_COUNT} sounds\n\n{summary['trace']}", end="")


def keep_running(lab: Lab) -> None:
    server, token_file = lab.environment["ARQON_SERVER"], lab.directory / "cluster/token"
    report(f"console: {lab.console_login}\nexport ARQON_SERVER={server} ARQON_TOKEN_FILE={token_file}")
    report("Ctrl-C stops the lab.")
    with contextlib.suppress(KeyboardInterrupt):
        lab.processes["cluster"].wait()


def main() -> int:
    parser = argparse.ArgumentParser(prog="examples/lab/run", description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON document")
    parser.add_argument("--device", default="room:realtime", help="the audio device, such as cpal (default: simulated)")
    parser.add_argument("--keep", action="store_true", help="keep the lab running, and print a link to its console")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    lab = Lab(Path(os.environ["ARQON_PROGRAM"]).resolve(), Path(tempfile.mkdtemp(prefix="arqon-lab-")))
    try:
        summary = run(lab, arguments.device)
        if arguments.keep:
            keep_running(lab)
    except (LabError, OSError, KeyboardInterrupt) as error:
        summary = {"ok": False, "error": str(error) or "interrupted"}
        report(f"lab: {summary['error']}")
    finally:
        lab.stop()
    if arguments.json:
        print(json.dumps(summary))
    elif "error" not in summary:
        show(summary)
    if not summary["ok"]:
        report(f"lab: failed; the logs are in {lab.directory}")
        return 1
    shutil.rmtree(lab.directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
