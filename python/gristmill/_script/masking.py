"""Masks a job's secrets in places where the worker cannot find them: in pickles, and in text that
is about to be truncated.
"""

from __future__ import annotations

import os
from typing import AnyStr

# Lines of a secret that are shorter than this are not masked, as in cluster/src/node/secrets.rs.
MIN_LINE = 6
# The values of the secrets. They are read at import, before the job's code can change the
# environment.
VALUES = [os.environ.get(name, "") for name in os.environ.get("GRISTMILL_SECRETS", "").split(",")]
ALL_LINES = [line.strip() for value in VALUES for line in value.splitlines()]
LINES = [line for line in ALL_LINES if len(line) >= MIN_LINE]
# `repr` escapes backslashes and control characters, and single quotes if the text also has double
# ones.
ESCAPED = [form for value in VALUES for form in (repr(value)[1:-1], repr(value + '"')[1:-2])]
# Replace the longest values first, because one secret may contain another.
HIDDEN = sorted(filter(None, {*VALUES, *LINES, *ESCAPED}), key=lambda text: (-len(text), text))


def masked(data: AnyStr) -> AnyStr:
    """Replaces secrets with asterisks. Bytes keep their length, so that a pickle stays valid."""
    for value in HIDDEN:
        if isinstance(data, str):
            data = data.replace(value, "***")
        else:
            secret = value.encode()
            data = data.replace(secret, b"*" * len(secret))
    return data


def truncated(text: str, characters: int) -> str:
    """The beginning of a text for a message.

    It is masked first, because a part of a secret would not be found.
    """
    return masked(text)[:characters]
