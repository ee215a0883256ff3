"""Holds the `Observer`, so that jobs without a checkpoint need not import it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gristmill._checkpoint.observer import Observer

# The kind of an entry that stands for a block of entries. Its name is their digest.
BLOCK = "block"

# Sees the files that functions use, while a job with a checkpoint runs.
observer: Observer | None = None
