"""Writes random lines to `in.jsonl`, most of them JSON, and to `want` what Python's own parser makes of each."""

from __future__ import annotations

import json
import random
import sys

NUMBERS = "0 -0 -0.0 7 -12 2147483648 -2147483649 999999999999999999 9223372036854775808 1e3 1E+2 2.5e-3 1e999 5e-324"
WORDS = f"{NUMBERS} 0.1234567890123456789012 -{'9' * 60} null true false NaN Infinity -Infinity".split()
# The last two stand for bytes that are not UTF-8.
LETTERS = [
    *r"a bcdefghi \" \\ \/ \b \f \n \r \t \u0000 \u00e9 \uD83D \ude00 \uD83D\ude00".split(),
    *" \x7f\xe9\u2028\U0001f600\udce9\udcff",
]
NOISE = [*'"\\{}[],:-+.e0 \t\x01', "\\u12", "tru", ""]
chance = random.Random(int(sys.argv[1]))


def string() -> str:
    return '"' + "".join(chance.choices(LETTERS, k=chance.choice((0, 1, 1, 2, 9)))) + '"'


def value(depth: int) -> str:
    kind, space, items = chance.randrange(4 if depth < 3 else 2), chance.choice(("", " ", "\t ")), range(chance.randrange(4))
    if kind < 2:
        return space + (string() if kind else chance.choice(WORDS))
    if kind == 2:
        return "[" + ",".join(value(depth + 1) + space for _ in items) + space + "]"
    return "{" + ",".join(f"{space}{string()}{space}:{value(depth + 1)}" for _ in items) + "}" + space


def line() -> str:
    """An array, with one character inserted or replaced in every third line."""
    text = f"[{value(0)}]"
    at = chance.randrange(1, len(text))
    return text if chance.randrange(3) else text[:at] + chance.choice(NOISE) + text[at + chance.randrange(2) :]


def parsed(text: str) -> str:
    try:
        # An unpaired surrogate cannot be encoded. With pairs, a repeated name hides none.
        json.dumps(json.loads(text, object_pairs_hook=list), ensure_ascii=False).encode()
        return ascii(json.loads(text.encode())) + "\n"
    except ValueError:
        return ""


# The first lines are plain, or the file would be refused as binary data.
lines = ["[]"] * 3000 + [line() for _ in range(30_000)]
with open("in.jsonl", "w", encoding="utf-8", errors="surrogateescape") as file:
    file.writelines(text + chance.choice(("\n", "\r\n", "\n \n")) for text in lines)
with open("want", "w") as file:
    file.writelines(map(parsed, lines))
print(sum(not parsed(text) for text in lines))
