"""One queue on its way along one path, and the checks of its jobs at the end."""

import json
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack
from types import SimpleNamespace

import workers
from arqonbus import BusClient, BusError
from kinds import KINDS

TIMEOUT = 90
SETTINGS = {"large_payloads": True, "concurrency": 8, "key_concurrency": 2}


class Run:
    def __init__(self, name, queue_kind, clusters, directory):
        self.name, self.queue_kind, self.clusters, self.directory = name, queue_kind, clusters, directory
        self.jobs, self.results = f"{name}.jobs", f"{name}.results"
        self.kinds = {name: kind for name, kind in KINDS.items() if kind.queue == queue_kind}
        self.sent, self.refused, self.processes = defaultdict(list), {}, []
        self.stack, self.kind, self.kind_time_ms = ExitStack(), None, 0
        self.use(clusters.main)
        # A path changes these where it differs from the direct way.
        self.settings = SETTINGS
        self.send = lambda payload, **options: self.bus.submit(self.jobs, payload, **options)
        self.payload_of = lambda event: event.payload
        self.group, self.first_offset, self.schedule_needs = "workers", 0, ["gpu"]
        self.replaced_payload, self.is_retry, self.is_replay = None, False, False
        self.is_copy = False
        self.first_step = None

    def use(self, cluster, url=None):
        self.cluster = cluster
        self.connect = lambda: BusClient.connect(url or cluster.url, token=cluster.token)
        self.bus, self.admin = self.stack.enter_context(self.connect()), self.stack.enter_context(cluster.connect())

    def arqon(self, *arguments):
        return self.cluster.run(*arguments, timeout=TIMEOUT)

    def spawn(self, *arguments):
        log = self.directory / f"process-{len(self.processes)}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                [self.cluster.program, *arguments], env=self.cluster.environment, stdout=output, stderr=output
            )
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        self.processes.append((process, log))

    def wait_until(self, condition):
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            for process, log in self.processes:
                if process.poll():
                    raise BusError(log.read_text())
            if time.monotonic() > deadline:
                jobs = self.admin.list_jobs(self.jobs) if self.kinds else []
                raise TimeoutError([(job.offset, job.state) for job in jobs])
            time.sleep(0.1)

    def create_queue(self, jobs=None, **options):
        options["compression"] = "zstd" if self.queue_kind == "compressed" else None
        self.admin.create_topic(jobs or self.jobs, partitions=1, exclusive=self.queue_kind == "exclusive", **options)
        self.admin.configure_queue(jobs or self.jobs, **self.settings)

    def apply_circuit(self, edges):
        manifest = {
            "apiVersion": "arqonbus/v1",
            "kind": "Circuit",
            "metadata": {"name": self.name},
            "spec": {"edges": edges},
        }
        (self.directory / "circuit.yaml").write_text(json.dumps(manifest))
        self.arqon("circuit", "apply", "-f", self.directory / "circuit.yaml")

    def expect(self, kind, payload=None, **options):
        case = f"{kind}/{len(self.sent[kind])}"
        options["headers"] = options.get("headers", {}) | {"case": case}
        payload = json.dumps({"case": case}).encode() if payload is None else payload
        self.sent[kind].append(SimpleNamespace(case=case, payload=payload, options=options, time_ms=self.kind_time_ms))
        return self.sent[kind][-1]

    def submit(self, **options):
        sent = self.expect(self.kind, **options)
        self.send(sent.payload, **sent.options)

    def submit_all(self):
        for name, kind in self.kinds.items():
            self.kind, self.kind_time_ms = name, int(time.time() * 1_000)
            try:
                kind.submit(self)
            except BusError as error:
                self.refused[self.kind] = error
                self.sent.pop(self.kind, None)

    @property
    def job_count(self):
        return sum(map(len, self.sent.values()))

    def wait_for_results(self, rounds=1):
        self.wait_until(lambda: self.admin.offset_at(self.results, 0, "latest") >= rounds * self.job_count)

    def work(self, worker=workers.operator, rounds=1):
        worker(self)
        self.wait_for_results(rounds)

    def read(self, topic):
        with self.bus.consume(topic, start="earliest", stop_at_end=True) as events:
            return list(events)

    def outcomes(self):
        """For each kind: `None` if it was preserved, or the error."""
        events, delivered = {event.offset: event for event in self.read(self.jobs)}, defaultdict(list)
        for result in self.read(self.results):
            if result.cause.offset >= self.first_offset and (self.is_replay or result.cause.group in (self.group, "")):
                event = events[result.cause.offset]
                delivered[event.headers["case"]].append(SimpleNamespace(event=event, result=result))
        self.history = [row for batch in self.bus.history(self.jobs, pipeline=False) for row in batch.to_pylist()]
        outcomes = dict.fromkeys(self.kinds) | self.refused
        for kind in self.kinds.keys() - self.refused.keys():
            try:
                self.check(kind, delivered)
            except (AssertionError, BusError, ValueError) as error:
                outcomes[kind] = error
        return outcomes

    def check(self, name, delivered):
        kind, jobs = KINDS[name], []
        for sent in self.sent[name]:
            assert len(delivered[sent.case]) == 1, f"{sent.case} has {len(delivered[sent.case])} results"
            [job] = delivered[sent.case]
            if job.result.outcome != "succeeded":
                raise BusError(job.result.json()["error"])
            payload = self.replaced_payload or bytes(sent.payload)
            assert self.payload_of(job.event) == payload, "the job's payload differs"
            assert job.event.key == sent.options.get("key", "").encode(), "the key differs"
            result = json.loads(self.payload_of(job.result) or "{}")
            # The HTTP shim wraps the response.
            result = result.get("result", result)
            assert json.loads(workers.answer(payload)).items() <= result.items(), "the result differs"
            job.sent, job.status = sent, self.bus.job_at(self.jobs, 0, job.event.offset).status()
            [row] = [row for row in self.history if row["offset"] == job.event.offset]
            outcome = "handed-over" if "arqonbus-handover" in job.result.headers else "succeeded"
            assert row["outcome"] == outcome, row["error"]
            assert row["input"].encode() == payload or "arqonbus-dtype" in job.event.headers, "its history differs"
            jobs.append(job)
        assert jobs, "nothing was submitted"
        settings = self.admin.queue_settings(self.jobs)
        assert {name: getattr(settings, name) for name in SETTINGS} == self.settings, settings
        if self.is_retry and kind.first_run_only:
            assert not any(f"arqonbus-{header}" in job.event.headers for header in kind.headers for job in jobs)
        else:
            assert kind.holds(self, *jobs), [(job.event.headers, job.result.offset) for job in jobs]
