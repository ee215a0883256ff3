"""Adds the files of JSON that are new to a table of Parquet, which has a folder for each day:
python nightly.py LOGS TABLE

Each record needs a field `day`. The script may run twice, or again after a crash: no file is added
twice.
"""

import sys

import gristmill as gm

gm.read_json(sys.argv[1]).write_parquet(sys.argv[2], partition_by="day", append=True, only_new=True)
