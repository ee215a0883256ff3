"""Runs `clients/checks.py`, which tests real client libraries, with their own interpreter and without a route to other hosts."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

PYTHON = f"{os.environ['GRISTMILL_TOOLS']}/clients/bin/python"
CHECKS = Path(__file__).with_name("clients") / "checks.py"
# litellm would download these lists.
LOCAL_LISTS = ["MODEL_COST_MAP", "ANTHROPIC_BETA_HEADERS", "AUTOROUTER_PRESETS", "BLOG_POSTS", "POLICY_TEMPLATES"]


@pytest.mark.slow
@pytest.mark.one_version
@pytest.mark.skipif(not os.path.exists(PYTHON), reason="needs the client libraries, which .ci/tools installs")
def test_real_clients(tmp_path: Path) -> None:
    variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    variables.update({f"LITELLM_LOCAL_{name}": "True" for name in LOCAL_LISTS})

    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    isolated = ["unshare", *user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    checks = [PYTHON, "-m", "pytest", "-q", f"--basetemp={tmp_path}/checks", str(CHECKS)]
    done = subprocess.run([*isolated, *checks], env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, done.stdout
