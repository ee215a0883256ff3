"""Writes a value as one short line that shows its type: `1`, `"1"`, `null` and `"None"` differ."""

from __future__ import annotations

from typing import Any, Iterator

from gristmill._client import display, images

BRACKETS: dict[type, str] = {list: "[]", tuple: "()", dict: "{}"}


def text_of(value: Any) -> str:
    """It stops early, so the time does not depend on the size of a string or a list."""
    text = ""
    for piece in pieces_of(value):
        text += piece
        if len(text) > display.WIDTH:
            break
    return display.cell(text)


def pieces_of(value: Any) -> Iterator[str]:
    brackets = BRACKETS.get(type(value))
    if not brackets:
        yield scalar_text(value)
        return

    yield brackets[0]
    for number, item in enumerate(value):
        if number:
            yield ", "
        yield from pieces_of(item)
        if type(value) is dict:
            yield ": "
            yield from pieces_of(value[item])
    yield brackets[1]


def scalar_text(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, str):
        beginning = value[: display.WIDTH]
        escaped = beginning.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"'

    description = images.description_of(value)
    if description:
        return description
    if isinstance(value, (bytes, bytearray)):
        return repr(bytes(value[: display.WIDTH]))

    try:
        text = str(value)
    except Exception:
        text = object.__repr__(value)
    # Arrays and frames print several lines.
    return " ".join(text.split())
