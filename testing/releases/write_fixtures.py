"""Writes the stored data of a release to `cli/tests/fixtures/releases/VERSION.tar.xz`.

    python testing/releases/write_fixtures.py VERSION PATH_OF_ARQON

From 0.6.0 on, run it with that release's Python package and `sdk/python/tests/requirements.txt` installed.
`cli/tests/cli/releases.rs` describes the contents.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, chdir
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERSION, PROGRAM = sys.argv[1], Path(sys.argv[2]).resolve()
RELEASE = tuple(map(int, VERSION.split(".")[:2]))
HAS_ARCHIVE = RELEASE >= (0, 3)
POLICIES = ROOT / "shield/overseer/tests/policies"
TIMEOUT = 120
CIRCUIT = """
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: copy}
spec:
  edges: [{name: double, from: kept.events, to: copy.events, when: data.n > 1, map: '{"n": data.n * 2}'}]
"""
processes = ExitStack()


def run(line, *arguments, text=""):
    return subprocess.check_output([PROGRAM, *line.split(), *arguments], input=text, text=True, timeout=TIMEOUT)


def documents(line):
    return [json.loads(it) for it in run(f"{line} --json").splitlines()]


def start(line, *arguments):
    process = processes.enter_context(subprocess.Popen([PROGRAM, *line.split(), *arguments]))
    processes.callback(process.kill)
    return process


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def succeeds(line):
    return subprocess.run([PROGRAM, *line.split()], capture_output=True, check=False).returncode == 0


def publish(arguments, *lines):
    run(f"publish {arguments}", text="".join(f"{line}\n" for line in lines))


def topics():
    return [it["topic"] for it in documents("topic list")[0]["topics"]]


def add_events():
    run("topic create orders --partitions 2", *(["--compression=zstd"] if RELEASE >= (0, 4) else []))
    for key in "abcd":
        publish(f"orders --key {key} --header shop=7 --schema order.v1", *range(3))
    if RELEASE >= (0, 4):
        run("topic create table --compact")
        for key, value in "a1", "b2", "a3":
            publish(f"table --key {key}", value)
        run("topic compact table --yes" if RELEASE >= (0, 6) else "topic compact table")
    # Enough to fill a segment, which can then leave the disk.
    run("topic create history", *(["--local-retention=1s"] if HAS_ARCHIVE else []))
    for number in range(8):
        publish("history", str(number) * 200_000)
    for topic in "kept.events", "copy.events":
        run(f"topic create {topic}")
    Path("circuit.yaml").write_text(CIRCUIT)
    run("circuit apply -f circuit.yaml")
    publish("kept.events", *(json.dumps({"n": n}) for n in (1, 2, 3)))
    run("consume copy.events --from earliest --limit 2")
    if RELEASE >= (0, 3):
        run("consume kept.events --group readers --from earliest --limit 2")
        run("quota set --partitions 99")
    # This policy blocks every event.
    run("topic create closed")
    run("overseer add", POLICIES / "minimal.wasm")
    run("overseer bind minimal closed")


def add_jobs():
    run("topic create a.jobs --attempts-max 2")
    Path("weights").write_text("weights\n" * 1000)
    artifact = run("artifact put a.jobs weights").strip()
    publish("a.jobs", "one", "two", "bad")
    run("work a.jobs --group g --limit 3 --retry-delay 10ms --exec", "grep -v bad | tr a-z A-Z | grep .")
    publish(f"a.jobs --artifact {artifact} --priority low", "low")
    publish("a.jobs --priority high", "high")
    if RELEASE >= (0, 3):
        run("queue set a.jobs --concurrency 3")
        run("topic create yearly.jobs")
        run("schedule set yearly --topic yearly.jobs --cron", "0 0 1 1 *")


def add_replay():
    """Version 2 is replayed and promoted."""
    run("topic create shout.jobs")
    work = "work shout.jobs --group shout --replay-safe" + (" --app shop" if RELEASE >= (0, 5) else "")
    workers = [start(f"{work} --operator shout@1 --replays also --exec", "tr a-z A-Z")]
    publish("shout.jobs --wait", "ada", "grace")
    workers.append(start(f"{work} --operator shout@2 --replays only --exec", "tr a-z A-Z"))
    wait_until(lambda: len(documents("operator list")[0]["operators"]) == 2)
    if RELEASE >= (0, 5):
        run("app replay shop@2")
        run("app promote shop@2 --queue shout.jobs")
    else:
        run("replay start --source shout.jobs --operator shout@2 --name second --wait")
        run("replay promote second --retire 1")
    for worker in workers:
        worker.terminate()
        worker.wait(TIMEOUT)


def add_python_app():
    sys.path.append(str(ROOT / "sdk/python/tests/tasks"))
    import stored_values as values

    apps = [values.create_app(version, []) for version in "12"]
    apps[0].start(replays="also")
    run("app release lab@1")
    for factor in 1, 2, 3:
        apps[0].tasks["scale"].submit(values.ARRAYS[0], factor).result(TIMEOUT)
    run("eval save evaluation-set --source scale.jobs")
    apps[1].start(replays="also")
    Path("release.toml").write_text("allow_unevaluated = true\n")
    run("app release lab@2 --file release.toml")
    run("topic create arrays")
    for array in *values.ARRAYS, values.STRUCTURED_ARRAY:
        apps[1].bus.publish("arrays", array)
    for app in apps:
        app.stop()
    apps[1].tasks["store"].submit(values.ARRAYS, values.FRAMES, values.SERIES, values.POLARS, values.ARROW)
    apps[1].tasks["scale"].submit(values.ARRAYS[0], 4)


def add_rig():
    """The gateway is killed during the first job, and the second job is open."""
    run("topic create lamp.jobs --exclusive")
    run("queue budget lamp.jobs --runs 10")
    publish("lamp.jobs", "flash", "later")
    gateway = start("work lamp.jobs --group lamp --lease 2s --exec", "touch lamp-on; exec sleep 10")
    wait_until(Path("lamp-on").exists)
    gateway.kill()
    run("consume lamp.results --from earliest --limit 1")


def record(file):
    """Saves what the release prints, for the tests to compare."""
    lines = [f"consume {topic} --from earliest --stop-at-end" for topic in topics()]
    lines += ["topic list", "circuit list", "replay list", "dead list a.jobs"]
    lines += ["quota show", "schedule list"] * (RELEASE >= (0, 3)) + ["app list"] * (RELEASE >= (0, 5))
    Path(file).write_text("".join(json.dumps({"command": it, "output": documents(it)}) + "\n" for it in lines))


def back_up():
    def is_archived():
        status = documents("archive status")[0]
        is_remote = any(it["topic"] == "history" and it["remote_events"] for it in status["topics"])
        return is_remote and status["backup"] and status["backup"]["time_ms"] > start_ms

    start_ms = time.time() * 1000
    wait_until(is_archived)
    run("cluster backup --to", Path("backup").resolve())


def write():
    info = documents("up --prepare --nodes 1 --data .")[0]
    os.environ.update(ARQON_SERVER=info["server"], ARQON_TOKEN=info["token"])
    contents = ["node-1", "recorded.jsonl", "topics"]
    if HAS_ARCHIVE:
        Path("key").write_text("This key protects only a test fixture.\n")
        Path("key").chmod(0o600)
        with Path("node-1.toml").open("a") as config:
            config.write(f'[archive]\nurl = "{Path.cwd()}/archive"\nkey_file = "key"\n')
            config.write("backup_interval_ms = 1000\nbackup_retention_ms = 1000\n")
        contents += ["key", "archive", "backup"]
    node = start("node --log-level warn --config node-1.toml")
    wait_until(lambda: succeeds("topic list"))
    add_events()
    add_jobs()
    if RELEASE >= (0, 3):
        add_replay()
    if RELEASE >= (0, 6):
        add_python_app()
        contents.append("evaluation-set")
    if RELEASE >= (0, 3):
        add_rig()
    for topic in topics():
        if topic != "table":
            run(f"topic alter {topic} --retention 36500d")
    for topic in "orders", "a.jobs":
        run(f"topic backup {topic} --out topics/{topic}")
    if HAS_ARCHIVE:
        back_up()
    record("recorded.jsonl")
    if RELEASE >= (0, 6):
        # Only the node's directory has this module, because it is larger than everything else.
        run("overseer add --input payload", POLICIES / "pulse_limits.wasm")
        run("overseer bind pulse_limits lamp.jobs")
    node.kill()
    node.wait()
    return contents


def anonymous(member):
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


with tempfile.TemporaryDirectory() as folder, chdir(folder), processes:
    names = write()
    fixture = ROOT / f"cli/tests/fixtures/releases/{VERSION}.tar.xz"
    fixture.parent.mkdir(exist_ok=True)
    with tarfile.open(fixture, "x:xz") as tar:
        for name in names:
            tar.add(name, filter=anonymous)
