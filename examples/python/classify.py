"""Labels images with a ResNet, while other interpreters decode them: python classify.py IMAGES OUT

It needs timm, PyTorch, Pillow and pyarrow. With CUDA_VISIBLE_DEVICES set, each GPU gets a model.
"""

from __future__ import annotations

import io
import os
import sys
from typing import Any

import gristmill as gm
import numpy as np
from PIL import Image, ImageOps

MODEL = "resnet18.a1_in1k"
BATCH = 32


def decode(data: bytes) -> Any:
    """Returns bytes, which are a quarter the size of the model's floats."""
    image = Image.open(io.BytesIO(data)).convert("RGB")
    return np.asarray(ImageOps.fit(image, (224, 224), Image.Resampling.BICUBIC))


class ResNet:
    def __init__(self) -> None:
        import timm
        import torch

        self.device = "cuda" if torch.cuda.is_available() else "cpu"
        self.model = timm.create_model(MODEL, pretrained=True).eval().to(self.device)
        self.mean = torch.tensor(self.model.pretrained_cfg["mean"], device=self.device)
        self.std = torch.tensor(self.model.pretrained_cfg["std"], device=self.device)

    def labels(self, images: Any) -> Any:
        import torch

        with torch.inference_mode():
            pixels = torch.tensor(images, device=self.device) / 255
            inputs = ((pixels - self.mean) / self.std).permute(0, 3, 1, 2)
            return self.model(inputs).argmax(dim=1).cpu().numpy()

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        return {"path": batch["path"], "label": self.labels(batch["image"])}


def main(images: str, output: str) -> None:
    gpus = 1 if os.environ.get("CUDA_VISIBLE_DEVICES") else 0
    files = gm.read_files(images)
    decoded = files.map(lambda file: {"path": file["path"], "image": decode(file["bytes"])})
    decoded.map_batches(ResNet, size=BATCH, format="numpy", num_gpus=gpus).write_parquet(output)


if __name__ == "__main__":
    main(*sys.argv[1:])
