"""Importing this module sets the environment of the package's tests.

The tests use the program that `cargo test` has built, with the package as it is now. GRISTMILL_PROGRAM names a program to test with
its embedded package instead.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PACKAGE = str(ROOT / "python")

if "GRISTMILL_PROGRAM" not in os.environ:
    os.environ["GRISTMILL_PROGRAM"] = str(TARGET / "debug/gristmill")
    os.environ["GRISTMILL_PYTHON_SOURCES"] = PACKAGE

os.environ.update(
    GRISTMILL_TOOLS=str(TARGET / "tools"),
    XDG_CACHE_HOME=str(TARGET / "tools/cache"),
    PYTHONPATH=PACKAGE,
    PYTHONDONTWRITEBYTECODE="1",
    NO_COLOR="1",
    # Hugging Face's `datasets` sends no request, and has its cache in each test's own folder.
    HF_DATASETS_OFFLINE="1",
    HF_DATASETS_CACHE="datasets-cache",
    # As in tests/it/program.rs: no worker is lost when the machine stalls, and no store asks a cloud's metadata address.
    GRISTMILL_TIMES="election=300,lease=60000",
    AWS_ENDPOINT_URL="http://127.0.0.1:9",
    AWS_ALLOW_HTTP="true",
    AWS_ACCESS_KEY_ID="nobody",
    AWS_SECRET_ACCESS_KEY="nothing",
    AWS_EC2_METADATA_DISABLED="true",
    AZURE_STORAGE_CONNECTION_STRING="AccountName=nobody;AccountKey=bm8=;BlobEndpoint=http://127.0.0.1:9/nobody",
    AZURE_ALLOW_HTTP="true",
    STORAGE_EMULATOR_HOST="127.0.0.1:9",
)
for name in ("GRISTMILL_TOKEN", "GRISTMILL_TOKEN_FILE", "GRISTMILL_MASTER", "GRISTMILL_CONTEXT", "RUST_BACKTRACE", "RUST_LOG"):
    os.environ.pop(name, None)

# huggingface_hub raises OverflowError if this timeout, in seconds, is too long for epoll.
DAY = 86_400
if int(os.environ.get("HF_HUB_ETAG_TIMEOUT", 0)) > DAY:
    os.environ["HF_HUB_ETAG_TIMEOUT"] = str(DAY)

sys.dont_write_bytecode = True
if PACKAGE not in sys.path:
    sys.path.insert(0, PACKAGE)
