"""Imports the paid calls from checkpoints of formats 4 and 5. Nothing else knows their keys.

Such a key is a digest of the function, the file's name and the record, so only the user's job can
compute it. The job's caller calls `keys.import_for`, which returns None unless `folders` finds a
journal. The program then makes a temporary table of each function's journals
(runners/src/python/saved/import.rs). A task looks its records up there, and saves each hit under
today's key (`calls`). The plan of the job stays as it is.
"""
