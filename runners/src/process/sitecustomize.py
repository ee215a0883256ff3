"""Every interpreter of user code imports this file when it starts, so Python 2 must be able to read
it.
"""

import os
import sys

if sys.version_info[:2] >= (3, 8):
    import gristmill_site

# This file hides the interpreter's own file of the same name.
sys.path.remove(os.path.dirname(__file__))
ours = sys.modules.pop(__name__)
try:
    __import__(__name__)
except ImportError:
    pass
finally:
    sys.modules.setdefault(ours.__name__, ours)

if sys.version_info[:2] >= (3, 8):
    gristmill_site.install()
