"""The script whose calls are saved in calls.tar.gz. It prints the results of its jobs, and adds a line to the file `calls` for each call.

Each answer has a random token, so an answer that is the same as before has been reused. Saved calls are found by the names and the
options of these functions, so those must not change.

The sample has the inputs, the printed results and the folder `kept/_calls`. Plan version 12 wrote it, with Python 3.11.
"""

import json
import os

import gristmill as gm


def answer(text):
    with open("calls", "a") as calls:
        calls.write(f"{text}\n")
    return f"{text}#{os.urandom(4).hex()}"


def sample(prompt):
    return answer(f"sample {prompt}")


def resample(prompt):
    return answer(f"resample {prompt}")


def label(row):
    return answer(f"label {row['text']}")


def is_wanted(row):
    answer(f"filter {row['n']}")
    return row["n"] % 2 == 0


def describe(row):
    return answer(f"describe {sorted(row.items())}")


def embed(texts):
    return [answer(f"embed {text}") for text in texts]


async def words(row):
    return answer(f"words {row['text']}").split()


class Model:
    def __init__(self, name):
        self.name = name

    def __call__(self, row):
        return answer(f"{self.name} {row['text']}")


with open("prompts.json") as file:
    prompts = json.load(file)

jobs = {
    "list": gm.from_list(prompts, parts=1).map(sample, version="1"),
    "three tasks": gm.from_list(["rye", "oats"] * 3, parts=3).map(resample, version="1"),
    "column": gm.read_json("json").with_column("label", label, version="1"),
    "filter": gm.read_parquet("parquet").filter(is_wanted, version="1"),
    "whole rows": gm.read_json("json").map(describe, version="1"),
    "batches": gm.from_list(prompts, parts=1).map_batches(embed, size=2, version="1"),
    "async": gm.read_json("json").flat_map(words, version="1"),
    "class": gm.read_parquet("parquet").with_column("label", Model, args=["small"], version="1"),
}
with gm.local(threads=2, checkpoint="kept", progress=False):
    print(json.dumps({name: job.collect() for name, job in jobs.items()}))
