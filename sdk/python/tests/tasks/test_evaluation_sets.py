"""`arqon eval` and `arqonbus.testing.evaluate`."""

import hashlib
import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path
from random import Random
from xml.etree import ElementTree

import pytest

from arqonbus import App, BusError, Call, Invalid
from arqonbus.local import find_program
from arqonbus.testing import evaluate

HERE = Path(__file__).parent
VERSION_1 = HERE / "evaluation_set_v1"
"""Saved from `pipeline` with `DOCUMENTS`. Never regenerate it: users have such sets in their repositories."""
DOCUMENTS = ["a b\nc\n", "größer\r\nd e f\n", ""]
WORKER = f"{shlex.quote(sys.executable)} -m arqonbus worker"


def pipeline(separator=None, *, is_total_safe=True, name=None):
    app = App(name, version="2" if name else None, replay_safe=True)

    @app.task
    def count(words: list[str]) -> int:
        return len(words)

    @app.task(replay_safe=is_total_safe)
    def total(counts: list[int]) -> dict[str, int]:
        assert is_total_safe
        return {"words": sum(counts)}

    @app.task
    def read(document: str, padding: str = "") -> Call[dict[str, int]]:
        lines = app.bus.get_artifact(document).decode().splitlines()
        return total.join(count.call(line.split(separator)) for line in lines)

    return app


unchanged = pipeline()
broken = pipeline(",")
named = pipeline(name="words")


def arqon(*arguments, env=None, **options):
    command = [find_program(), "eval", *arguments]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
    return subprocess.run(command, cwd=HERE, env=env, text=True, timeout=300, check=False, **options)


def run(directory, app, *flags, **options):
    return arqon("run", directory, f"--worker={WORKER} {Path(__file__).stem}:{app} --replays only", *flags, **options)


def cases(directory):
    return [json.loads(line) for line in (directory / "cases.jsonl").read_bytes().splitlines()]


def junit_failures(path):
    return [failure.text for failure in ElementTree.parse(path).iter("failure")]


@pytest.fixture
def copy(tmp_path):
    return shutil.copytree(VERSION_1, tmp_path / "set")


@pytest.fixture(scope="module")
def save(local_bus):
    """Saves, with a read-only token, a history of `DOCUMENTS`, a job with a large payload and one that is not due."""
    app = pipeline()
    with local_bus.connect() as app.bus:
        app.start()
        read = app.tasks["read"]
        names = [app.bus.put_artifact(read.topic, document.encode()) for document in [*DOCUMENTS, "large"]]
        for index, name in enumerate(names[:-1]):
            read.options(job_id=f"d{index}", artifacts=[name]).submit(name).result(120)
        read.submit(names[-1], "x" * 2**20).result(120)
        read.options(delay=86_400).submit(names[0])
        app.stop()
    claims = ["--tenant=local", "--subject=reader", *(f"--permission=read:{name}.*" for name in app.tasks)]
    token = local_bus.run("token", f"--key={local_bus.info['data']}/token.pem", *claims).strip()
    environment = local_bus.environment | {"ARQON_TOKEN": token, "ARQONBUS_TOKEN": token}
    return lambda directory, *flags: arqon("save", directory, "--source=read.jobs", "--json", *flags, env=environment)


@pytest.mark.full
def test_a_set_saved_with_a_read_only_token_passes_after_a_crlf_checkout(save, local_bus, tmp_path):
    saved = save(tmp_path / "set")
    assert saved.returncode == 0, saved.stderr
    assert json.loads(saved.stdout) == {"jobs": 4, "labelled": 0, "omitted": 1, "artifacts": 5}
    assert not [path for path in [tmp_path / "set", *(tmp_path / "set").rglob("*")] if path.stat().st_mode & 0o077]
    (tmp_path / ".gitattributes").write_text("* text eol=crlf\n")
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    for command in ("init -q", "add .", "checkout-index -a --prefix=checkout/"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, env=environment, check=True)
    assert (tmp_path / "checkout/set/cases.jsonl").read_bytes().endswith(b"}\r\n")

    done = run(tmp_path / "checkout/set", "unchanged", "--json", env=local_bus.environment)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["summary"]["counts"]["equal"] == 4
    assert "replays" not in local_bus.run("topic", "list"), "the bus in the environment is not used"


def test_save_selects_labels_and_never_overwrites(save, tmp_path):
    labels = tmp_path / "labels.csv"
    labels.write_text("job_id,words\nd1,4\n")
    flags = ["--to=2", f"--expected={labels}", "--recorded=total"]
    assert [save(tmp_path / name, *flags).returncode for name in "aba"] == [0, 0, 2]
    assert (tmp_path / "a/cases.jsonl").read_bytes() == (tmp_path / "b/cases.jsonl").read_bytes()
    assert [case.get("expected") for case in cases(tmp_path / "a")] == [None, {"words": 4}]
    assert json.loads((tmp_path / "a/set.json").read_text())["shape"]["queues"]["total.jobs"]["not_run"]

    assert "no row has the id" in save(tmp_path / "c", "--to=1", f"--expected={labels}").stderr
    assert "is not a task" in save(tmp_path / "c", "--to=1", "--recorded=totl").stderr
    assert save(tmp_path / "c", "--to=3", "--filter=false").returncode != 0
    assert sorted(os.listdir(tmp_path)) == ["a", "b", "labels.csv"]


@pytest.mark.parametrize(("seed", "jobs"), [(1, ["0/0", "0/1"]), (2, ["0/0"])])
def test_the_seed_decides_which_jobs_a_sample_has(save, tmp_path, seed, jobs):
    saved = save(tmp_path / "set", "--to=3", "--sample=50%", f"--seed={seed}")
    assert saved.returncode == 0, saved.stderr
    assert [case["job"] for case in cases(tmp_path / "set")] == jobs


@pytest.mark.full
def test_a_run_names_the_app_and_does_not_advise_a_promotion(caplog):
    done = run(VERSION_1, "named", "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["about"]["new_version"] == "words@2"
    evaluate(VERSION_1, named, replays="only").assert_passed()
    assert "words@2 is not promoted" not in done.stderr + caplog.text


@pytest.mark.full
def test_a_regression_exits_with_3_and_is_in_all_reports_even_if_the_output_is_closed(tmp_path):
    reports = {kind: tmp_path / "reports" / kind for kind in ("html", "junit", "markdown")}
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as closed:
        done = run(VERSION_1, "broken", *(f"--{kind}={path}" for kind, path in reports.items()), stdout=closed)
    assert done.returncode == 3, done.stderr
    assert "--baseline" in done.stderr
    assert any("read.jobs" in message for message in junit_failures(reports["junit"]))
    assert all("words" in path.read_text() and "diverged" in path.read_text().lower() for path in reports.values())


@pytest.mark.full
def test_a_changed_input_of_a_recorded_step_fails():
    done = run(VERSION_1, "broken", "--recorded=count", "--json")
    assert done.returncode == 3, done.stderr
    summary = json.loads(done.stdout)["summary"]
    assert (summary["verdict"]["decision"], summary["counts"]["changed_calls"]) == ("fail", 2)


@pytest.mark.full
def test_evaluate_skips_unsafe_steps_and_restores_the_app(bus, copy):
    lines = [json.dumps(dict(reversed(case.items())) | {"expected": {"note": "é"}}) for case in cases(copy)]
    (copy / "cases.jsonl").write_text("\ufeff" + "\n\n".join(lines), "utf-8")
    app = pipeline(is_total_safe=False)
    app.bus = bus
    with pytest.raises(Invalid, match="no task accepts replays"):
        evaluate(copy, app)
    result = evaluate(copy, app, replays="only")
    result.assert_passed()
    assert {step["topic"]: step["jobs"] for step in result.steps} == {"read.jobs": 3, "count.jobs": 2, "total.jobs": 0}
    assert app.bus is bus


@pytest.mark.full
@pytest.mark.parametrize(
    ("app", "options", "verdict"),
    [(broken, {"accept": ["read:result.words"]}, "pass"), (unchanged, {"condition": "data.equal > 3"}, "fail")],
)
def test_the_gate_decides_the_verdict_in_the_reports_too(tmp_path, app, options, verdict):
    result = evaluate(VERSION_1, app, replays="only", junit=tmp_path / "junit", **options)
    assert (result.verdict, bool(junit_failures(tmp_path / "junit"))) == (verdict, not result)


def test_a_worker_that_exits_or_never_registers_is_an_error_and_leaves_no_earlier_report(tmp_path):
    (tmp_path / "junit").write_text("an earlier pass")
    done = arqon("run", VERSION_1, "--worker=true", "--junit", tmp_path / "junit", "--html", tmp_path / "new")
    assert (tmp_path / "new").stat().st_mode & 0o077 == 0
    assert (done.returncode, (tmp_path / "junit").read_text()) == (1, "")
    assert "the worker `true` exited" in done.stderr
    done = arqon("run", VERSION_1, "--worker=sleep 600", "--worker-timeout=0s")
    assert (done.returncode, done.stdout) == (1, "")
    assert "0 of 1 --worker commands registered" in done.stderr


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_workers_end_with_the_command(tmp_path, number):
    command = [find_program(), "eval", "run", VERSION_1, "--worker=sleep 600 & echo $!; wait"]
    with subprocess.Popen(command, env=os.environ | {"TMPDIR": str(tmp_path)}, stderr=subprocess.PIPE) as process:
        worker = os.pidfd_open(next(int(line) for line in process.stderr if line.strip().isdigit()))
        process.send_signal(number)
        assert process.wait(120) != 0
    exited = select.poll()
    exited.register(worker, select.POLLIN)
    assert exited.poll(120_000)
    os.close(worker)


def refusal(directory):
    done = arqon("run", directory, "--worker=true")
    assert (done.returncode, done.stdout) == (1, "")
    return done.stderr


def with_a_later_parent(line):
    case = json.loads(line)
    case["steps"][1]["parent"] = 1
    text = json.dumps(case["steps"], sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return json.dumps(case | {"sha256": hashlib.sha256(text.encode()).hexdigest()})


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda line: line[:100], "2: invalid JSON"),
        (lambda line: "<<<<<<< HEAD", "2: invalid JSON"),
        (lambda line: line.replace("größer", "kleiner"), '2: "steps" does not match its sha256'),
        (lambda line: line.replace("{", '{"expcted":{},', 1), "2: unknown field `expcted`"),
        (lambda line: line.replace("{", '{"job":"0/9",', 1), "2: duplicate field `job`"),
        (lambda line: line.replace("{", '{"expected":{"a":1,"a":2},', 1), "2: duplicate field `a`"),
        (lambda line: line.replace("{", '{"expected":7,', 1), '2: "expected" must be an object'),
        (lambda line: line.replace("0/1", "0/9", 1), "2: steps[0] is read.jobs/0/1"),
        (lambda line: f"{line}\n{line}", "3: job 0/1 is listed twice"),
        (lambda line: "", "3: the file ends after 2 jobs"),
        (with_a_later_parent, "2: steps[1] has an invalid parent"),
    ],
)
def test_a_damaged_job_is_refused_with_its_line(copy, damage, message):
    first, second, third = (copy / "cases.jsonl").read_text("utf-8").splitlines()
    (copy / "cases.jsonl").write_text(f"{first}\n{damage(second)}\n{third}\n", "utf-8")
    assert f"cases.jsonl:{message}" in refusal(copy)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('"version": 1', '"version": 3', "the version is 3"),
        ('"not_run"', '"notrun"', "unknown field `notrun`"),
        ('"total.jobs"', '"read.jobs"', "duplicate field `read.jobs`"),
        ('"job_count": 3', '"job_count": 0', "job_count is 0"),
    ],
)
def test_a_damaged_header_is_refused(copy, old, new, message):
    (copy / "set.json").write_text((copy / "set.json").read_text().replace(old, new, 1))
    assert f"set.json: {message}" in refusal(copy)


def test_a_damaged_or_missing_artifact_is_refused(copy):
    artifact = copy / "artifacts" / hashlib.sha256(DOCUMENTS[1].encode()).hexdigest()
    artifact.write_text("other")
    assert f"cases.jsonl:2: the artifact {artifact} does not match" in refusal(copy)
    artifact.unlink()
    with pytest.raises(BusError, match="cases.jsonl:2: the artifact .* is missing"):
        evaluate(copy, unchanged, replays="only")


def imported(directory, text, *flags, encoding="utf-8"):
    (directory / "rows").write_bytes(text.encode(encoding))
    return arqon("import", directory / "rows", directory / "set", "--source=double.jobs", *flags)


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("id,number,expected\na,1.5,é\n", "utf-8"),
        ("ID;number;Expected\r\na;1,5;é\r\n;;\r\n", "utf-8-sig"),
        ("id\tnumber\texpected\r\na\t1.5\té", "utf-16"),
        ('{"id": "a", "number": 1.5, "expected": "é"}\r\n\r\n', "utf-8-sig"),
        ('{"id": "a", "input": {"number":1.5}, "expected": "é"}', "utf-8"),
    ],
)
def test_import_reads_files_as_people_save_them(tmp_path, text, encoding):
    assert imported(tmp_path, text, encoding=encoding).stderr == ""
    [case] = cases(tmp_path / "set")
    job = case["steps"][0]["input"]
    assert (job["text"], job["headers"]) == ('{"number":1.5}', {"arqonbus-job-id": "a"})
    assert case["expected"] == {"expected": "é"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("id,n,expected\na,1,2\na,2,4", '3: the id "a" is also on line 2'),
        ("n,n,expected\n1,1,2", '1: the header has the column "n" twice'),
        ("n,expected\n1,5,3", "2: the row has 3 cells"),
        ("n,label\n1,2", '2: the row has no value for "expected"'),
        ("n,expected\n", "1: the file has no rows"),
        ('\n{"input": {"n": 1, "n": 2}, "expected": 2}', "2: duplicate field `n`"),
        ('{"input": 1, "n": 1, "expected": 2}', "1: unknown field `n`"),
        ('{"n": 1, "expected": 2}\n{"n": ', "2: invalid JSON"),
        ('[{"n": 1, "expected": 2}]', "1: expected one JSON object on each line"),
    ],
)
def test_import_refuses_an_ambiguous_row_with_its_line(tmp_path, text, message):
    done = imported(tmp_path, text)
    assert done.returncode == 1
    assert f"rows:{message}" in done.stderr
    assert os.listdir(tmp_path) == ["rows"]


def test_import_warns_of_a_cell_that_turns_numbers_into_text(tmp_path):
    assert 'rows:3: "(2)" is not a number' in imported(tmp_path, "n,expected\n1,a\n(2),b\n3,c").stderr


@pytest.mark.full
def test_an_imported_set_is_judged_by_equality_or_by_a_score(tmp_path):
    app = App(replay_safe=True)

    @app.task
    def wrap(number: int) -> dict[str, int]:
        return {"twice": number}

    @app.task
    def double(number: int) -> Call[dict[str, int]]:
        return wrap.call(number * 2 or 1)

    imported(tmp_path, "number,twice\n" + "".join(f"{n},{2 * n}\n" for n in range(40)), "--expected-column=twice")
    result = evaluate(tmp_path / "set", app, replays="only")
    assert (result.summary["counts"]["equal"], result.summary["counts"]["changed"]) == (39, 1)
    with pytest.raises(AssertionError, match="(?s)the verdict is fail.*twice"):
        result.assert_passed()
    score = "result.twice == expected.twice"
    evaluate(tmp_path / "set", app, replays="only", score=score, not_worse_by=0.3).assert_passed()


def test_a_column_can_be_one_argument_or_the_whole_result(tmp_path):
    app = App(replay_safe=True)

    @app.task
    def double(messages: list[dict[str, str]]) -> str:
        return messages[0]["content"] * 2

    row = '{"input": [{"role": "user", "content": "a"}], "target": "aa", "metadata": {}}'
    assert imported(tmp_path, row, "--argument-column=input=messages", "--result-column=target").stderr == ""
    evaluate(tmp_path / "set", app, replays="only").assert_passed()


def noisy(version, seed, shift=0.0):
    app = App("meter", version=version, replay_safe=True)

    @app.task
    def measure(number: int) -> dict[str, float]:
        return {"level": number + Random(f"{seed}/{number}").gauss(shift, 1)}

    return app


@pytest.mark.full
def test_a_baseline_separates_noise_from_a_shift(local_bus, bus, tmp_path):
    app = noisy("1", "recorded")
    app.bus = bus
    app.start()
    app.tasks["measure"].map(range(400)).results()
    app.stop()
    local_bus.run("eval", "save", tmp_path, "--source=measure.jobs")
    options = {"replays": "only", "baseline": noisy("1", "again")}
    evaluate(tmp_path, noisy("2", "new"), **options).assert_passed()
    assert evaluate(tmp_path, noisy("2", "new", shift=2), **options).verdict == "fail"
    with pytest.raises(Invalid, match="its own version"):
        evaluate(tmp_path, noisy("1", "new"), **options)


CIRCUIT = """
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: shop}
spec:
  edges:
    - {name: ask, from: shop.orders, to: price.jobs}
    - {name: bill, from: price.results, to: shop.bills, map: '{"gross": data.n * 2}'}
"""


@pytest.mark.full
def test_a_circuit_runs_on_commands_with_a_baseline(local_bus, tmp_path):
    def work(version, script):
        flags = ["--group=price", f"--operator=price@{version}", f"--exec={script}", "--replay-safe"]
        return [local_bus.program, "work", "price.jobs", *flags]

    def run_beside_version_1(version, script, *flags):
        workers = [f"--worker={shlex.join(it)} --replays=only" for it in (work(1, "cat"), work(version, script))]
        return arqon("run", tmp_path / "set", "--baseline", *workers, *flags)

    for topic in ("shop.orders", "price.jobs", "shop.bills"):
        local_bus.run("topic", "create", topic)
    (tmp_path / "shop.yaml").write_text(CIRCUIT)
    local_bus.run("circuit", "apply", "-f", tmp_path / "shop.yaml")
    local_bus.run("publish", "shop.orders", input='{"n": 1}\n{"n": 2}\n')
    with subprocess.Popen([*work(1, "cat"), "--replays=also"], env=local_bus.environment) as worker:
        try:
            local_bus.run("consume", "shop.bills", "--from=earliest", "--limit=2", timeout=120)
        finally:
            worker.terminate()
    local_bus.run("eval", "save", tmp_path / "set", "--circuit=shop")
    done = run_beside_version_1(2, "cat")
    assert done.returncode == 0, done.stderr
    done = run_beside_version_1(2, "tr 1 3")
    assert (done.returncode, "gross" in done.stdout) == (3, True), done.stderr
    assert run_beside_version_1(1, "tr 1 3", "--worker-timeout=2s").returncode == 1


@pytest.mark.full
def test_the_guide(local_bus, tmp_path):
    page = (HERE.parents[3] / "docs/guides/evaluation-sets.md").read_text()
    for name, code in zip(["reviews.py", "test_it.py"], re.findall(r"(?s)```python\n(.*?)```", page), strict=True):
        (tmp_path / name).write_text(code)
    history = """python -c 'from reviews import *; app.start(); split.map(["Good", "bad"]).results(); app.stop()'"""
    script = "\n".join([history, *map(textwrap.dedent, re.findall(r"(?s)```sh\n(.*?)```", page)), "python -m pytest"])
    path = f"{Path(local_bus.program).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=local_bus.environment | {"PATH": path}, check=True)
