"""The records of XML files, compared with those that ElementTree finds."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Iterator
from xml.etree import ElementTree

import gristmill as gm
import pytest

pytestmark = pytest.mark.one_version

LEAVES = ["text " * 20, "<p/>", "<p a='/>' />", "<!-- <p> -->", "<![CDATA[</p><p>]]>", "<?note </p>?>"]


def random_content(chance: random.Random, depth: int) -> str:
    if depth == 0 or chance.random() < 0.3:
        return chance.choice(LEAVES)

    name = chance.choice(["p", "pp", "q"])
    children = "".join(random_content(chance, depth - 1) for _ in range(chance.randrange(4)))
    return f'<{name} a="{chance.randrange(1000)}>">{children}</{name}\n>'


def outermost(parent: ElementTree.Element) -> Iterator[bytes]:
    for child in parent:
        if child.tag == "p":
            child.tail = None
            yield ElementTree.tostring(child)
        else:
            yield from outermost(child)


def test_records_are_the_outermost_elements_of_a_file_of_several_chunks(place: str) -> None:
    chance = random.Random(1)
    long_comment = f"<!-- {'<p>old</p>' * 150_000} -->"
    elements = [random_content(chance, depth=4) for _ in range(600)]
    text = f"<r>{''.join(elements[:300])}{long_comment}{''.join(elements[300:])}</r>"
    Path(place, "in.xml").write_text(text)

    records = gm.read_text(f"{place}/in.xml", format="xml:p").collect()
    found = [ElementTree.tostring(ElementTree.fromstring(record)) for record in records]
    assert found == list(outermost(ElementTree.fromstring(text)))


@pytest.mark.parametrize(
    "text, problem",
    [
        ("<p>a</p><p>b<p></p>", "truncated"),
        ("<r><p>a</p>\n", "lacks the end tag </r>"),
        ("<p>a</p><p", "truncated"),
        ("<r><x:P>a</x:P></r>", "use the format xml:x:P"),
    ],
)
def test_a_file_whose_records_would_be_lost_is_refused(text: str, problem: str) -> None:
    Path("in.xml").write_text(text)
    with pytest.raises(gm.JobError, match=problem):
        gm.read_text("in.xml", format="xml:p").count()
