"""Embeds each line of some texts with a model from Hugging Face: python embed.py TEXTS OUT

It needs onnxruntime, tokenizers 1.0, huggingface_hub, NumPy and pyarrow.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import gristmill as gm
import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Padding, Tokenizer


class Embed:
    def __init__(self, model: bytes, tokenizer: bytes) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = gm.interpreter().threads
        self.model = onnxruntime.InferenceSession(model, options)
        self.tokenizer = Tokenizer.from_str(tokenizer.decode()).compile()

    def __call__(self, texts: list[str]) -> dict[str, Any]:
        encodings = self.tokenizer.encode_batch(texts, padding=Padding())
        ids = np.array([encoding.ids for encoding in encodings])
        mask = np.array([encoding.attention_mask for encoding in encodings])

        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        states = self.model.run(None, inputs)[0]

        weights = mask[..., None].astype(np.float32)
        sums = (states * weights).sum(axis=1)
        vectors = sums / np.linalg.norm(sums, axis=1, keepdims=True)
        return {"text": np.array(texts, object), "vector": vectors}


# The files travel with the job, so workers need no access to the hub.
files = [
    Path(hf_hub_download("Xenova/all-MiniLM-L6-v2", name)).read_bytes()
    for name in ("onnx/model.onnx", "tokenizer.json")
]
gm.read_text(sys.argv[1]).map_batches(Embed, args=files, size=64).write_parquet(sys.argv[2])
