"""Prints the users who have spent the most time in their sessions: python longest.py SESSIONS

SESSIONS is Parquet, as sessions.py writes it.
"""

import sys

import gristmill as gm

sessions = gm.read_parquet(sys.argv[1], columns=["user", "start", "end"])
seconds = sessions.map(lambda row: (row["user"], row["end"] - row["start"])).sum_by_key()
print(seconds.top(3, key=lambda pair: (pair[1], pair[0])))
