"""Re-exports classes and functions under the module name that stored pickles use."""

from gristmill._codec.classes import class_of
from gristmill._codec.tables import Whole

__all__ = ["Whole", "class_of"]
