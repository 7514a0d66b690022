"""Does quantising all-MiniLM-L6-v2 make an intent classifier less accurate?

Usage: python intents.py test.csv

test.csv is banking_data/test.csv of github.com/PolyAI-LDN/task-specific-datasets: BANKING77 (Casanueva et al., 2020,
CC BY 4.0), banking queries that its publishers annotated with 77 intents. Of each intent, the first 5 queries define
its centroid, and the next 10 are jobs.
"""

import csv
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from typing import Any

os.environ["HF_HUB_DISABLE_TELEMETRY"] = "1"
os.environ["ORT_DISABLE_TELEMETRY"] = "1"

import numpy as np
import onnxruntime
from arqonbus import BusClient, JobMessage
from arqonbus.local import LocalBus
from huggingface_hub import hf_hub_download
from tokenizers import Padding, Tokenizer


def download(file: str) -> str:
    return str(hf_hub_download("Xenova/all-MiniLM-L6-v2", file, revision="751bff37182d3f1213fa05d7196b954e230abad9"))


class Classifier:
    """Picks the intent with the nearest centroid."""

    def __init__(self, file: str, examples: dict[str, list[str]]) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self.session = onnxruntime.InferenceSession(download(file), options)
        self.tokenizer = Tokenizer.from_file(download("tokenizer.json")).compile()
        self.intents = list(examples)
        sums = np.array([sum(map(self.embed, texts)) for texts in examples.values()])
        self.centroids = sums / np.linalg.norm(sums, axis=1, keepdims=True)

    def embed(self, text: str) -> Any:
        # One text at a time, because the int8 model's output depends on the rest of its batch.
        ids = np.array([self.tokenizer.encode_batch([text], padding=Padding())[0].ids], dtype=np.int64)
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        pooled = self.session.run(None, inputs)[0][0].sum(axis=0)
        return pooled / np.linalg.norm(pooled)

    def handle(self, bus: BusClient, job: JobMessage) -> dict[str, str]:
        return {"label": self.intents[np.argmax(self.centroids @ self.embed(job.payload["text"]))]}


if len(sys.argv) != 2:
    sys.exit(__doc__)
onnxruntime.disable_telemetry_events()
queries: dict[str, list[str]] = {}
with open(sys.argv[1], newline="", encoding="utf-8") as data:
    for row in csv.DictReader(data):
        queries.setdefault(row["category"], []).append(row["text"])

with LocalBus() as local, local.connect() as bus, tempfile.NamedTemporaryFile("w") as labels, ExitStack() as stack:
    bus.create_topic("intent.jobs")
    for version, file in (("1", "onnx/model.onnx"), ("2", "onnx/model_quantized.onnx")):
        model = Classifier(file, {intent: texts[:5] for intent, texts in queries.items()})
        client = stack.enter_context(local.connect())
        client.register_operator(f"minilm-{version}", "intent", version=version)
        client.subscribe("intent.jobs", model.handle, replays="no" if version == "1" else "only", replay_safe=True)
        client.start()
        stack.callback(client.stop)

    jobs = []
    print("job_id,label", file=labels)
    labelled = [(text, intent) for intent, texts in queries.items() for text in texts[5:15]]
    for number, (text, intent) in enumerate(labelled):
        length = "short" if len(text.split()) < 10 else "long"
        jobs.append(bus.submit("intent.jobs", {"text": text, "length": length}, job_id=f"q{number}"))
        print(f"q{number},{intent}", file=labels, flush=True)
    for job in jobs:
        job.result(timeout=600)

    replay = bus.replays.start("intent.jobs", "intent@2")
    bus.replays.wait(replay)
    score = ["--score", "result.label == expected.label", "--expected", labels.name, "--not-worse-by", "0.02"]
    for command in (["diff", "--score-by", "length"], ["promote", "--retire", "1"]):
        if code := subprocess.call([local.program, "replay", *command, replay, *score], env=local.environment):
            sys.exit(code)
