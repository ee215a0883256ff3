"""The parts of `test_years.py`: the input files of a table, the jobs that fill it, and the tools that read it."""
