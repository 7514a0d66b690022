"""all-MiniLM-L6-v2 on the CPU. Importing this module loads the model, and downloads 90 MB the first time."""

import os
from functools import lru_cache

os.environ["HF_HUB_DISABLE_TELEMETRY"] = "1"
os.environ["ORT_DISABLE_TELEMETRY"] = "1"

import numpy as np
import onnxruntime  # type: ignore[import-untyped]
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray
from tokenizers import Padding, Tokenizer

Vector = NDArray[np.float32]
TOKEN_COUNT_MAX = 256


def download(file: str) -> str:
    return str(hf_hub_download("Xenova/all-MiniLM-L6-v2", file, revision="751bff37182d3f1213fa05d7196b954e230abad9"))


onnxruntime.disable_telemetry_events()
options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1
session = onnxruntime.InferenceSession(download("onnx/model.onnx"), options)
tokenizer = Tokenizer.from_file(download("tokenizer.json")).compile()


@lru_cache(maxsize=10_000)
def encode(text: str) -> Vector:
    """The mean of the tokens' embeddings: 384 numbers, with unit length."""
    ids = np.array([tokenizer.encode_batch([text], padding=Padding())[0].ids[:TOKEN_COUNT_MAX]], dtype=np.int64)
    inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
    pooled = session.run(None, inputs)[0][0].sum(axis=0)
    return np.asarray(pooled / np.linalg.norm(pooled), dtype=np.float32)
