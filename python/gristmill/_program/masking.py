"""Masks the values of a job's secrets where its worker cannot: in pickles, and in text before it is cut."""

from __future__ import annotations

import os
from typing import AnyStr

# Lines of a secret that are shorter than this are not masked, as in cluster/src/node/secrets.rs.
MIN_LINE = 6
# Read before the job's code can change the environment.
VALUES = [os.environ.get(name, "") for name in os.environ.get("GRISTMILL_SECRETS", "").split(",")]
LINES = [line.strip() for value in VALUES for line in value.splitlines() if len(line.strip()) >= MIN_LINE]
# A value may contain another, so the longest comes first.
HIDDEN = sorted(filter(None, {*VALUES, *LINES}), key=lambda text: (-len(text), text))


def masked(data: AnyStr) -> AnyStr:
    """Replaces secrets with asterisks. Bytes keep their length, so that a pickle stays valid."""
    for value in HIDDEN:
        data = data.replace(value, "***") if isinstance(data, str) else data.replace(value.encode(), b"*" * len(value.encode()))
    return data
