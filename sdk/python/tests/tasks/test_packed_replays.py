"""Replays, reruns and other readers treat a packed payload like the JSON that 0.6.0 stored for it."""

import json
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from urllib.request import Request, urlopen

import numpy as np
import pytest

from arqonbus import App, Call, JobFailed, _core
from arqonbus.testing import evaluate
from arqonbus.values import codec, packing

from .releasing import TIMEOUT, Deployment

FRAME = np.random.default_rng(1).integers(2**60, 2**61, (240, 240))
"""Its numbers are long, so that few of them make more than 1 MiB of JSON."""
FIXTURES = Path(__file__).parents[4] / "sdk/fixtures"
_numbers = count()


@contextmanager
def stored_as(form):
    """In the form `json`, this process stores large values as 0.6.0 does."""
    join = packing.join
    with pytest.MonkeyPatch.context() as patch:
        if form == "json":
            patch.setattr(packing, "join", lambda text, parts: packing.json_of(join(text, parts)))
        yield


def pipeline(name, runs, changed=()):
    def output(frame, place):
        runs.append(place)
        frame = frame.copy()
        frame[7, 8] *= 2 if place in changed else 1
        return frame

    def define(app):
        @app.task(name=f"{name}-notify", replay_safe=False)
        def notify(frame: np.ndarray) -> None: ...

        @app.task(name=f"{name}-finish", replay_safe=True)
        def finish(frame: np.ndarray) -> dict[str, np.ndarray]:
            return {"image": output(frame, "result")}

        @app.task(name=f"{name}-store", replay_safe=False)
        def store(frame: np.ndarray, document: str) -> Call[dict[str, np.ndarray]]:
            return finish.call(frame)

        @app.task(name=f"{name}-invert", replay_safe=True)
        def invert(frame: np.ndarray) -> dict[str, np.ndarray]:
            return {"image": output(~frame, "member")}

        @app.task(name=f"{name}-merge", replay_safe=True)
        def merge(parts: list[dict[str, np.ndarray]], mask: np.ndarray, document: str) -> Call[dict[str, np.ndarray]]:
            return store.call(parts[0]["image"] - mask, document)

        @app.task(name=f"{name}-read", replay_safe=True)
        def read(frame: np.ndarray, document: str) -> Call[dict[str, np.ndarray]]:
            assert app.bus.get_artifact(document) == b"notes"
            notify.submit(output(frame, "side call"))
            return merge.join([invert.call(frame)], mask=frame ^ 0xAA, document=document)

        app.read = read

    return define


@pytest.fixture(scope="module", params=["packed", "json"])
def recorded(request, local_bus, tmp_path_factory):
    """A deployment whose live version has run one pipeline, and the runs of that version since."""
    with ExitStack() as stack:
        desk = Deployment(local_bus, f"frames{next(_numbers)}", tmp_path_factory.mktemp("frames"), stack)
        runs = []
        app = desk.start("1", pipeline(desk.name, runs))
        assert desk.release("1")[0] == 0
        with stored_as(request.param):
            call = app.read.call(FRAME, desk.bus.put_artifact(app.read.topic, b"notes"))
            assert isinstance(call.payload, _core.Packed) == (request.param == "packed")
            call.submit().result(TIMEOUT)
        code, _, errors = desk.arqon("eval", "save", "set", f"--source={app.read.topic}")
        assert code == 0, errors
        yield desk, runs


@pytest.mark.full
@pytest.mark.parametrize(("changed", "verdict", "equal_count"), [((), "pass", 1), (("result",), "fail", 0)])
def test_an_evaluation_set_compares_arrays(recorded, changed, verdict, equal_count):
    desk, _ = recorded
    app = App(desk.name, version="2")
    pipeline(desk.name, [], changed)(app)
    result = evaluate(desk.directory / "set", app, replays="only")
    assert (result.verdict, result.summary["counts"]["equal"]) == (verdict, equal_count), result.summary


@pytest.mark.full
def test_a_release_finds_each_changed_array_and_passes_an_unchanged_version(recorded):
    desk, live_runs = recorded
    desk.start("2", pipeline(desk.name, [], ("member", "side call", "result")))
    code, document = desk.release("2")
    findings = sorted(it["name"].replace(f"{desk.name}-", "") for it in document["findings"] if it["state"] == "open")
    assert (code, findings) == (3, ["read:call.notify", "read:call.store.frame.N.N", "read:result.image.N.N"])

    live_runs.clear()
    desk.start("3", pipeline(desk.name, []))
    code, document = desk.release("3")
    assert (code, document["reports"][0]["summary"]["counts"]["equal"]) == (0, 1), document
    assert live_runs == [], "the recorded run is the same, so it is the reference"


def test_a_named_map_reuses_the_jobs_in_the_old_form(app):
    runs = []

    @app.task
    def peak(frame: np.ndarray) -> int:
        runs.append(frame)
        return int(frame.max())

    app.start()
    for form in "json", "packed":
        with stored_as(form):
            assert peak.map([FRAME], name="frames").results() == [FRAME.max()]
    assert peak.attach("frames").results() == [FRAME.max()] and len(runs) == 1


def test_a_retry_reuses_the_jobs_in_the_old_form(app, local_bus):
    runs, is_broken = [], True

    @app.task
    def peak(frame: np.ndarray) -> int:
        runs.append(frame)
        return int(frame.max())

    @app.task
    def report(frame: np.ndarray) -> int:
        value = peak.submit(frame).result(TIMEOUT)
        assert not is_broken
        return value

    app.start()
    with stored_as("json"), pytest.raises(JobFailed):
        (job := report.submit(FRAME)).result(TIMEOUT)
    is_broken = False
    local_bus.run("job", "retry", job.reference, "--yes")
    [line] = local_bus.run("consume", report._queue().results_topic, "--from=1", "--limit=1", "--json").splitlines()
    assert (json.loads(json.loads(line)["payload"]), len(runs)) == (FRAME.max(), 1)


def test_a_restored_job_and_its_history_have_the_arrays(app, local_bus, tmp_path):
    @app.task
    def original(frame: np.ndarray) -> list[np.ndarray]: ...

    @app.task
    def restored(frame: np.ndarray) -> list[np.ndarray]:
        return [~frame]

    original.submit(FRAME)
    local_bus.run("topic", "backup", original.topic, "--out", tmp_path / "backup")
    local_bus.run("topic", "restore", tmp_path / "backup", "--as", restored.topic)
    app.start()
    app.bus.job_at(restored.topic, 0, 0).result(TIMEOUT)
    [row] = [row for batch in app.bus.history(restored.topic) for row in batch.to_pylist()]
    assert json.loads(row["input"])["frame"]["data"] == FRAME.tolist()
    assert json.loads(row["result"])[0]["data"] == (~FRAME).tolist()


@pytest.mark.full
@pytest.mark.parametrize(
    ("array", "is_inline"), [(np.zeros(1_100_000, "int64"), True), (np.full(500_000, 0.1, "float32"), False)]
)
def test_the_console_gives_and_limits_the_json(app, local_bus, array, is_inline):
    @app.task
    def idle(values: np.ndarray) -> None: ...

    def get(path):
        url = f"{local_bus.info['console_url'].rstrip('/')}/api/v1/topics/{idle.topic}/events/0/0{path}"
        with urlopen(Request(url, headers={"Authorization": f"Bearer {local_bus.info['token']}"})) as response:
            return response.read()

    idle.submit(array)
    text = codec.exact_json({"values": array})
    assert get("/payload") == text
    assert json.loads(get("")).get("payload") == (text.decode() if is_inline else None)


def test_the_packed_form_is_unchanged():
    encoded, text = (FIXTURES / "packed-v1.bin").read_bytes(), (FIXTURES / "packed-v1.json").read_bytes()
    assert _core.Packed(encoded).json() == text
