"""Turns the images among a table's cells into small pictures for a notebook.

Only formats of pixels count. SVG and HTML can hold scripts, so they stay text.
"""

from __future__ import annotations

import base64
import importlib
import io
import re
from typing import Any

from gristmill._client.value_types import is_image

# The first bytes of each format.
SIGNATURES = {
    "png": re.compile(rb"\x89PNG\r\n\x1a\n"),
    "jpeg": re.compile(rb"\xff\xd8\xff"),
    "gif": re.compile(rb"GIF8[79]a"),
    "webp": re.compile(rb"RIFF....WEBP", re.DOTALL),
}
# Maximum width and height of a picture, in pixels.
SIDE = 128
# Maximum pixels of an image that is decoded for display.
MAX_PIXELS = 50_000_000
# Without PIL, a file cannot be scaled down, and is shown only up to this size.
MAX_FILE_BYTES = 256 << 10


def format_of(value: object) -> str | None:
    """The format of an image file, if the value is one."""
    if isinstance(value, (bytes, bytearray)):
        for format_, signature in SIGNATURES.items():
            if signature.match(value):
                return format_
    return None


def description_of(value: Any) -> str | None:
    """The text that stands for an image, if the value is one."""
    if is_image(value):
        return f"<image {value.width}x{value.height} {value.mode}>"

    format_ = format_of(value)
    if format_:
        return f"<{format_.upper()}, {len(value):,} bytes>"
    return None


def as_html(value: Any) -> str | None:
    """An `img` element, or None if the value is no image, is damaged or is too large."""
    try:
        picture = picture_of(value)
    except Exception:
        # PIL has many classes of errors for a damaged file.
        return None
    if picture is None:
        return None

    source = f"data:image/{format_of(picture)};base64,{base64.b64encode(picture).decode()}"
    return f'<img src="{source}" alt="image" style="max-width: {SIDE}px; max-height: {SIDE}px">'


def picture_of(value: Any) -> bytes | None:
    if is_image(value):
        return thumbnail_of(value)

    format_ = format_of(value)
    if not format_:
        return None

    try:
        module = importlib.import_module("PIL.Image")
    except ImportError:
        return bytes(value) if len(value) <= MAX_FILE_BYTES else None
    return thumbnail_of(module.open(io.BytesIO(value), formats=[format_.upper()]))


def thumbnail_of(image: Any) -> bytes | None:
    if image.width * image.height > MAX_PIXELS:
        return None

    # `convert` makes a copy, so the user's image keeps its size.
    thumbnail = image.convert("RGBA")
    thumbnail.thumbnail((SIDE, SIDE))
    file = io.BytesIO()
    thumbnail.save(file, "PNG")
    return file.getvalue()
