"""A folder of exports, and what happens to its files over the years. It remembers the rows of deleted files too."""

from __future__ import annotations

import gzip
import json
import os
import random
from dataclasses import dataclass
from pathlib import Path

from other_tools import Row

# The columns that exports gain, in this order, and their values.
LATER_COLUMNS = {"shop": ["mill", None], "note": [None, None, 'two\n"lines"'], "staff": [3, 4]}


@dataclass(eq=False)
class Export:
    name: str
    rows: list[Row]
    is_added: bool = False


class Logs:
    def __init__(self, chance: random.Random, folder: str) -> None:
        self.chance = chance
        self.folder = folder
        self.today = 1
        self.last_number = 0
        self.columns: list[str] = []
        self.present: list[Export] = []
        self.deleted: list[Export] = []

        # This file never changes. So the table is never empty, and a copy of the folder can be recognised.
        self.first = Export("first.json", [{"n": -1, "day": 0, "price": 5}])
        self.write(self.first)

    def path_of(self, export: Export) -> Path:
        return Path(self.folder, export.name)

    def exports(self) -> list[Export]:
        return [self.first, *self.present, *self.deleted]

    def next_number(self) -> int:
        self.last_number += 1
        return self.last_number

    def make_rows(self, day: int, count: int) -> list[Row]:
        """Rows of a day, and some late ones of earlier days."""
        rows = []
        for _ in range(count):
            is_late = self.chance.random() < 0.25
            row: Row = {"n": self.next_number(), "day": self.chance.randint(1, day) if is_late else day}
            row["price"] = 0.4 if self.chance.random() < 0.05 else 5
            for column in self.columns:
                row[column] = self.chance.choice(LATER_COLUMNS[column])
            rows.append(row)
        return rows

    def write_text(self, export: Export, text: str) -> None:
        path = self.path_of(export)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(gzip.compress(text.encode()) if path.suffix == ".gz" else text.encode())

    def write(self, export: Export) -> None:
        self.write_text(export, "".join(json.dumps(row) + "\n" for row in export.rows))

    def arrive(self, name: str = "", least_rows: int = 0) -> Export:
        self.today += self.chance.random() < 0.4
        if self.chance.random() < 0.15:
            self.columns = list(LATER_COLUMNS)[: len(self.columns) + 1]

        rows = self.make_rows(self.today, self.chance.randint(least_rows, 4))
        export = Export(name or f"{self.next_number()}.json", rows)
        self.write(export)
        self.present.append(export)
        return export

    def correct(self, export: Export) -> None:
        """Keeps some of its rows, and adds others."""
        kept = [row for row in export.rows if self.chance.random() < 0.5]
        export.rows = kept + self.make_rows(self.chance.randint(1, self.today), self.chance.randint(1, 2))
        export.is_added = False
        self.write(export)

    def touch(self, export: Export) -> None:
        os.utime(self.path_of(export))

    def give_name(self, export: Export, name: str) -> None:
        path = self.path_of(export)
        export.name = name
        self.path_of(export).parent.mkdir(exist_ok=True)
        path.rename(self.path_of(export))

    def rename(self, export: Export) -> None:
        ending = "".join(Path(export.name).suffixes)
        self.give_name(export, f"renamed-{self.next_number()}{ending}")

    def move(self, export: Export) -> None:
        self.give_name(export, f"archive-{self.next_number()}/{Path(export.name).name}")

    def compress(self, export: Export) -> None:
        """Compresses a plain file, or the reverse."""
        self.path_of(export).unlink()
        export.name = export.name[: -len(".gz")] if export.name.endswith(".gz") else f"{export.name}.gz"
        self.write(export)

    def rotate(self, export: Export) -> None:
        """As logrotate does: a new file takes the name."""
        name = export.name
        self.rename(export)
        if self.chance.random() < 0.5:
            self.compress(export)
        self.arrive(name)

    def delete(self, export: Export) -> None:
        self.path_of(export).unlink()
        self.present.remove(export)
        self.deleted.append(export)
