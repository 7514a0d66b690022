"""Runs two circuits on three nodes with the real operators, kills a node during a pulse, and replays two sounds."""

import argparse
import base64
import contextlib
import json
import math
import os
import shutil
import signal
import struct
import sys
import tempfile
import wave
from collections import Counter
from pathlib import Path

from launcher import Json, Lab, LabError, report

EXAMPLES = Path(__file__).resolve().parent.parent
SOUND_COUNT = 6
REPLAYED_COUNT = 2
RATE = 48_000
OUTPUTS = {"pictures": "genesis.results", "sounds": "bowlnet.features"}


def set_up(lab: Lab, device: str) -> list[int]:
    """Starts everything, and returns the process ids of the nodes."""
    cluster = lab.start("cluster", lab.program, "up", "--data", lab.directory / "cluster", "--json")
    lab.environment |= {"ARQON_SERVER": cluster["server"], "ARQON_TOKEN": cluster["token"]}
    lab.console_login = cluster["console_login"]
    for topic in ("input.assets", "input.audio", "genesis.jobs"):
        lab.arqon("topic", "create", topic)
    lab.arqon("topic", "create", "nvm.jobs", "--exclusive")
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


def pulse_count(lab: Lab) -> int:
    return int(lab.query("queue", "budget", "nvm.jobs")["runs"]["spent"])


def replay_sounds(lab: Lab) -> Json:
    """Replays the sound circuit through a second bowlnet. The queue of nvm is exclusive, so its captures are reused."""
    lab.start_operator("bowlnet-2", 'version = "2"\nreplays = "only"\n', lab.program.with_name("bowlnet-operator"))
    lab.arqon(*f"replay start --circuit sound --operator bowlnet@2 --limit-jobs {REPLAYED_COUNT} --name sounds".split())
    summary = lab.query("replay", "diff", "sounds")["summary"]
    return {"verdict": summary["verdict"]["decision"], "equal": summary["counts"]["equal"], "pulses": pulse_count(lab)}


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
    pulses = pulse_count(lab)
    is_ok = all(not part["without_one_output"] and part["inputs"] == part["outputs"] for part in summary.values())
    last = (outputs["sounds"] or lab.events("nvm.results"))[-1]
    trace = lab.arqon("trace", f"{last['topic']}/{last['partition']}/{last['offset']}")
    if is_ok:
        summary["replay"] = replay_sounds(lab)
        is_ok = summary["replay"] == {"verdict": "pass", "equal": REPLAYED_COUNT, "pulses": pulses}
    return {"ok": is_ok and pulses == SOUND_COUNT, "killed_node": killed, "pulses": pulses, **summary, "trace": trace}


def show(summary: Json) -> None:
    for name, topic in OUTPUTS.items():
        part = summary[name]
        wrong = f"; not exactly one for {', '.join(part['without_one_output'])}" if part["without_one_output"] else ""
        print(f"{part['inputs']} {name} in, {part['outputs']} results on {topic}{wrong}")
    print(f"{summary['pulses']} pulses for {SOUND_COUNT} sounds")
    if replay := summary.get("replay"):
        print(f"replay on bowlnet@2: {replay['verdict']}, {replay['equal']} equal, {replay['pulses']} pulses in all")
    print(f"\n{summary['trace']}", end="")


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
