"""The name by which pickled exceptions are rebuilt."""

from gristmill._task.raised import rebuilt

__all__ = ["rebuilt"]
