"""Random programs over tables give what DuckDB, Polars, pandas and pyarrow give.

GRISTMILL_PROGRAMS is the number of programs, and GRISTMILL_ORACLE_SEED chooses them. A difference is shrunk to a few lines.

The seed is fixed, because about one new program in a thousand still finds a difference, such as the type of a column without values.
"""

from __future__ import annotations

import os

import pytest

pytest.importorskip("duckdb", reason="needs DuckDB")
pytest.importorskip("polars", reason="needs Polars")

from oracle.programs import difference, drawn, shrunk  # noqa: E402

SEED = os.environ.get("GRISTMILL_ORACLE_SEED", "0")
PROGRAMS = int(os.environ.get("GRISTMILL_PROGRAMS", 30))
# With --quick, only the first programs run.
QUICK_PROGRAMS = 4
# The other places are slower, and run every nth program.
OTHER_PLACES_STEP = 5


@pytest.mark.one_version
@pytest.mark.all_cases
def test_random_programs_give_what_other_tools_give(place: str, request: pytest.FixtureRequest) -> None:
    count = QUICK_PROGRAMS if request.config.getoption("quick") else PROGRAMS
    is_local = request.node.callspec.params["place"] == "local"
    for number in range(0, count, 1 if is_local else OTHER_PLACES_STEP):
        program = drawn(f"{SEED} {number}")
        found = difference(program, place)
        if found:
            pytest.fail(f"program {number} of seed {SEED}:\n{shrunk(program, found, place)}", pytrace=False)
