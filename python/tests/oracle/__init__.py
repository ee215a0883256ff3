"""Random programs over tables, with what other tools say they give.

DuckDB chooses and orders the rows, Polars names the columns of a join, and pyarrow holds the cells. A function over frames is
applied to the whole table by its own library. Nothing here imports the package's private modules.
"""
