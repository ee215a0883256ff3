"""Makes a thumbnail of each image, and skips those that are damaged:
python thumbnails.py IMAGES OUT

It needs Pillow. gm.read_skipped(OUT) has the skipped files with their errors.
"""

from __future__ import annotations

import io
import sys
from typing import Any

import gristmill as gm
from PIL import Image


def thumbnail(file: dict[str, Any]) -> dict[str, Any]:
    image = Image.open(io.BytesIO(file["bytes"])).convert("RGB")
    image.thumbnail((128, 128))

    jpeg = io.BytesIO()
    image.save(jpeg, "JPEG")
    return {"path": file["path"], "thumbnail": jpeg.getvalue()}


gm.read_files(sys.argv[1]).map(thumbnail, on_error="skip").write_parquet(sys.argv[2])
