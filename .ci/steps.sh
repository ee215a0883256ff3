# Shared by the scripts of this folder: the environment of CI, and `step`, which measures a command.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Compiled dependencies and tools stay outside of the clone, for the next run.
target=$(realpath -m "${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/gristmill-ci}")
export CARGO_TARGET_DIR=$target
tools=$target/tools
logs=$target/ci
mkdir -p "$logs"

# Nothing here is compiled again. Dependencies have these settings in Cargo.toml too.
export CARGO_INCREMENTAL=0
export CARGO_PROFILE_DEV_CODEGEN_UNITS=1
# Our own crates are linted as they are compiled.
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/clippy
# Runs the slow tests of the Python package, and the full number of cases of random tests.
export GRISTMILL_THOROUGH=1
# Two test threads per core, because many tests wait for other processes.
export RUST_TEST_THREADS=$(($(nproc) * 2))

export CI=1
export CARGO_TERM_COLOR=never
export GRISTMILL_K8S_TOOLS=$tools/chart
PATH=$tools/promtool/usr/bin:$tools/node/bin:$PATH

# Put the real python3 before a shim such as pyenv's, which starts several shells at each call.
if command -v python3 >/dev/null; then
  PATH=$(dirname "$(python3 -c 'import sys; print(sys.executable)')"):$PATH
fi

# from_conda FOLDER PROGRAM PACKAGE...
from_conda() {
  if [ ! -x "$1/bin/$2" ]; then
    micromamba create -qy -p "$1" -c conda-forge "${@:3}"
  fi
}

# step NAME COMMAND...: runs the command, prints its wall and processor time in seconds, and adds
# them to the table of the run.
step() {
  local name=$1
  local begun=$((EPOCHSECONDS - ${CI_BEGUN:-EPOCHSECONDS}))
  local times=$logs/times.$BASHPID
  local code wall user system
  shift
  printf '\n== %s\n' "$name"

  # A subshell counts only its own children. `set -e` would be ignored in a function on the left of
  # `||`.
  set +e
  (
    TIMEFORMAT='%0R %0U %0S'
    { time { (set -e; "$@") 2>&3 3>&-; }; } 3>&2 2>"$times"
  )
  code=$?
  set -e

  read -r wall user system < <(tail -n 1 "$times")
  rm "$times"
  if [ "$code" != 0 ]; then
    name="$name: FAILED"
  fi

  printf '%6d %6d %9d  %s\n' "$begun" "$wall" $((user + system)) "$name" >>"$logs/table"
  printf '== %s: %d s, %d s of processor time\n' "$name" "$wall" $((user + system))
  return "$code"
}
