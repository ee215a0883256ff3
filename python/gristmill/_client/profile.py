"""Where the jobs of an action have spent their time."""

from __future__ import annotations

from collections import defaultdict
from typing import Mapping

from gristmill._client import display
from gristmill._client.session import Report

# Maximum rows shown per table.
ROWS = 10
# Maximum characters per cell.
CELL_WIDTH = 100


def longest_first(seconds: Mapping[str, float]) -> dict[str, float]:
    names = sorted(seconds, key=lambda name: -seconds[name])
    return {name: seconds[name] for name in names}


def as_cells(row: list[str]) -> list[str]:
    return [display.cell(text, CELL_WIDTH) for text in row]


class Profile:
    """Where an action spent its time, from sampling each interpreter 50 times a second. Print it,
    or let Jupyter show it.

    Examples:
        >>> counts = gm.from_list(["a", "b", "a"]).count_by_value()
        >>> counts.write_text("counts").profile.records
        [('1-count_by_value', 2)]
    """

    def __init__(self) -> None:
        self._times: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
        self.records: list[tuple[str, int]] = []
        """The name of each step, and the number of records that it has written."""
        self.hottest_keys: list[tuple[str, int]] = []
        """The keys with the most values in the last step, after combining, as pairs of the key's
        text and its number of values.
        """
        self.functions: list[str] = []
        """The lines that the progress has shown last: the rows of each function, for how much of
        its time it was busy, starved or blocked, and the bottleneck.
        """

    def _add(self, report: Report) -> None:
        for function, line, seconds in report["times"]:
            self._times[function][line] += seconds

        self.functions += report.get("figures", [])
        self.records += [(step["name"], step["records"]) for step in report["steps"]]
        # Leave out the key None, which records without a key have.
        hot = [
            (entry["key"], entry["values"])
            for entry in report["heaviest"]
            if entry["values"] > 1 and entry["key"] != "None"
        ]
        self.hottest_keys = hot or self.hottest_keys

    @property
    def seconds(self) -> dict[str, float]:
        """The seconds spent in each of your functions, and in phases such as "reading", "shuffle"
        and "writing", longest first.

        Examples:
            >>> import time
            >>> def nap(seconds):
            ...     time.sleep(seconds)
            >>> profile = gm.from_list([1]).map(nap).write_json("naps").profile
            >>> any(name.startswith("nap") for name in profile.seconds)
            True
        """
        totals = {function: sum(lines.values()) for function, lines in self._times.items()}
        return longest_first(totals)

    def lines(self, function: str) -> dict[str, float]:
        """The seconds of one function, by the innermost line of your code.

        Args:
            function: One of the names in `seconds`.

        Examples:
            >>> import time
            >>> def nap(seconds):
            ...     time.sleep(seconds)
            >>> profile = gm.from_list([1]).map(nap).write_json("naps").profile
            >>> name = next(name for name in profile.seconds if name.startswith("nap"))
            >>> [line.split(", ")[-1] for line in profile.lines(name)]
            ['line 2']
        """
        by_line = self._times.get(function, {})
        return longest_first({line: seconds for line, seconds in by_line.items() if line})

    def _waits(self) -> list[str]:
        """`functions`, if any has waited for another."""
        has_waits = any(line.startswith("  busy ") for line in self.functions)
        return self.functions if has_waits else []

    def _tables(self) -> list[list[list[str]]]:
        by_function = self.seconds
        total = sum(by_function.values())
        times = []
        for name, seconds in by_function.items():
            lines = list(self.lines(name))
            hottest_line = lines[0] if lines else ""
            times.append([name, f"{seconds:.2f}", f"{seconds / total:.0%}", hottest_line])

        steps = [[name, f"{n:,}"] for name, n in self.records[-ROWS:]]
        keys = [[key, f"{n:,}"] for key, n in self.hottest_keys[:ROWS]]

        tables = []
        for header, rows in (
            (["time in", "seconds", "share", "mostly at"], times[:ROWS]),
            (["functions"], [[line] for line in self._waits()]),
            (["step", "records"], steps),
            (["hottest key", "values"], keys),
        ):
            if rows:
                tables.append([as_cells(row) for row in [header, *rows]])
        return tables

    def __repr__(self) -> str:
        return "\n\n".join(map(display.as_text, self._tables()))

    def _repr_html_(self) -> str:
        return "".join(map(display.as_html, self._tables()))
