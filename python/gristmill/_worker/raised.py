"""Re-exports `rebuilt` under the module name that pickled exceptions use."""

from gristmill._task.raised import rebuilt

__all__ = ["rebuilt"]
