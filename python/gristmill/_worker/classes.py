"""The names that stored pickles have for parts of this package."""

from gristmill._codec.classes import class_of
from gristmill._codec.tables import Whole

__all__ = ["Whole", "class_of"]
