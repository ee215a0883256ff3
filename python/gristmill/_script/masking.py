"""Masks a job's secrets in places where the worker cannot find them: in pickles, and in text that
is about to be truncated.
"""

from __future__ import annotations

import os
from typing import AnyStr

# Lines of a secret that are shorter than this are not masked, as in cluster/src/node/secrets.rs.
MIN_LINE = 6


def forms_of(secret: str) -> list[str]:
    """The texts by which a secret may show: itself, its lines, and its escaped forms."""
    lines = [line.strip() for line in secret.splitlines()]
    long_lines = [line for line in lines if len(line) >= MIN_LINE]

    # `repr` escapes backslashes and control characters, and single quotes if the text also has
    # double ones. The slices remove the enclosing quotes, and the added one.
    escaped = repr(secret)[1:-1]
    with_escaped_quotes = repr(secret + '"')[1:-2]
    return [secret, *long_lines, escaped, with_escaped_quotes]


def texts_to_hide() -> list[str]:
    texts: set[str] = set()
    for name in os.environ.get("GRISTMILL_SECRETS", "").split(","):
        secret = os.environ.get(name)
        if secret:
            texts.update(forms_of(secret))

    # Replace the longest values first, because one secret may contain another.
    return sorted(texts, key=lambda text: (-len(text), text))


# The secrets are read at import, before the job's code can change the environment.
SECRET_TEXTS = texts_to_hide()


def masked(data: AnyStr) -> AnyStr:
    """Replaces secrets with asterisks. Bytes keep their length, so that a pickle stays valid."""
    for value in SECRET_TEXTS:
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
