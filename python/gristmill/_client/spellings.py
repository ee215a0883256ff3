"""The names and keywords of PySpark, Dask, Ray Data, Daft, `datasets`, Polars and pandas, each with
the advice that `hints.py` gives for it. docs/guides/migrating.md has the same equivalents.

A key lists names, separated by spaces. Case and underscores do not count, so `flatMap` finds our
`flat_map` without an entry.
"""

from __future__ import annotations

NO_EXPRESSIONS = (
    "there are no column expressions, so pass a function, as in "
    'filter(lambda row: row["price"] > 5)'
)

# The attributes of a Dataset.
DATASET = {
    "with_columns add_column assign": "use with_column(name, f), once for each column",
    "select_columns": "use select",
    "drop_columns remove_columns exclude": "use drop",
    "rename_column rename_columns with_column_renamed with_columns_renamed": (
        'use rename({"old": "new"})'
    ),
    "cast_column astype": 'use cast({"column": int})',
    "zip_with_index with_row_count": "use with_row_index",
    "where query": "use filter, with a function",
    "apply map_rows map_elements": "use map, or with_column to add a column",
    "map_partitions map_in_pandas map_in_arrow": "use map_batches",
    "flatten": "use flat_map for lists, or unnest for a column of structs",
    "pluck": "use select, or map(lambda row: row[name])",
    "sort order_by sort_values sort_by_key": "use sort_by",
    "unique drop_duplicates": "use distinct",
    "random_sample": "use sample",
    "random_shuffle": "use shuffle",
    "train_test_split": "use random_split([0.8, 0.2])",
    "concat union_all vstack": "use union",
    "merge": "use join",
    "left_outer_join": "use left_join",
    "right_outer_join": "use right_join",
    "full_outer_join": "use full_join",
    "coalesce into_partitions": "use repartition",
    "persist materialize": "use cache",
    "aggregate": "use agg",
    "foldby fold_by_key combine_by_key": "use reduce_by_key or aggregate_by_key",
    "frequencies value_counts": 'use count_by_value, or group_by(column).agg(n="count")',
    "summary summarize": "use describe",
    "topk top_k nlargest": "use top",
    "head": "use show(n) to print records, take(n) for a list, or limit(n) for a Dataset",
    "take_all to_pylist to_list to_dicts compute": "use collect()",
    "take_batch": "use iter_batches(size=n, format=...), or take(n) for a list",
    "to_pydict to_dict": "use to_arrow().to_pydict()",
    "to_polars": "pass the Dataset to polars.DataFrame",
    "to_df to_dataframe": "use to_pandas()",
    "iter_rows itertuples to_local_iterator": "write `for row in dataset`, or use stream()",
    "count_rows num_rows shape height": "use count() for the number of records",
    "columns column_names dtypes features print_schema": "use schema(), or print the Dataset",
    "write": "use write_parquet, write_csv, write_json or write_text",
    "to_parquet sink_parquet": "use write_parquet",
    "to_csv sink_csv": "use write_csv",
    "to_json write_jsonl write_ndjson": "use write_json",
    "save_as_text_file to_textfiles": "use write_text",
    "write_datasink write_sink": "use write_to",
}

# The attributes of the result of `group_by`.
GROUPED = {
    "count size len": 'use agg(n="count")',
    "sum": 'use agg(total=("column", "sum"))',
    "mean avg": 'use agg(mean=("column", "mean"))',
    "min": 'use agg(least=("column", "min"))',
    "max": 'use agg(most=("column", "max"))',
    "list_agg agg_list": 'use agg(items=("column", "list"))',
    "aggregate": "use agg",
    "apply apply_in_pandas map_batches map": "use map_groups",
}

# The attributes of the package.
PACKAGE = {
    "from_items from_pylist from_dicts from_records from_sequence from_generator parallelize "
    "from_pandas from_arrow from_polars DataFrame create_data_frame": "use from_list",
    "from_pydict from_dict": "use from_list(pyarrow.table(columns))",
    "range": "use from_list(range(n))",
    "text_file from_text": "use read_text",
    "from_csv scan_csv": "use read_csv",
    "from_json read_jsonl read_ndjson scan_ndjson": "use read_json",
    "from_parquet scan_parquet": "use read_parquet",
    "read_binary_files binary_files read_blob read_images from_glob_path": "use read_files",
    "read_delta read_deltalake": "use read_dataset",
    "read_huggingface from_huggingface load_dataset": (
        "download its files, and use read_parquet or read_json"
    ),
    "data": "the readers are in the package itself, as in gm.read_csv",
    "concat concatenate_datasets": "call union on the first Dataset",
    "col column lit when expr": NO_EXPRESSIONS,
    "udf pandas_udf func cls": (
        "a function or a class needs no decorator, so pass it to map or with_column"
    ),
    "init SparkContext SparkSession Client set_runner_ray": (
        "use connect for a cluster; on this machine there is nothing to start"
    ),
    "accumulator": "use counter",
    "broadcast": "a function can simply use the variable",
}

# Keywords, under a parameter that the called function must have. The first entry that fits wins.
KEYWORDS = {
    "size": {"batch_size": "use size=..."},
    "n": {"limit num": "use n=..."},
    "format": {"batch_format": "use format=..."},
    "f": {
        "fn func function": "pass the function as the argument f",
        "batch_size batch_format batched": "for batches, use map_batches(f, size=..., format=...)",
        "fn_args fn_kwargs": "bind further arguments with functools.partial",
    },
    "args": {
        "fn_constructor_args init_args": "use args=...",
        "fn_constructor_kwargs": "use kwargs=...",
    },
    "num_gpus": {"gpus": "use num_gpus=..."},
    "interpreters": {"compute num_proc num_cpus num_workers": "use interpreters=..."},
    "concurrency": {
        "max_concurrency": "use interpreters=... for processes, or concurrency=... for calls"
    },
    "retries": {"retry max_retries": "use retries=..."},
    "returns": {"return_dtype return_type schema": "use returns=..."},
    "reads": {"input_columns": "use reads=..."},
    "overwrite": {
        "mode write_mode": "use overwrite=True, append=True or replace_partitions=True",
    },
    "partition_by": {"partition_cols": "use partition_by=..."},
    "compress": {"compression": "use compress=..."},
    "max_file_rows": {"max_rows_per_file max_records_per_file": "use max_file_rows=..."},
    "parts": {"num_partitions npartitions num_slices override_num_blocks": "use parts=..."},
    "reverse": {"descending desc ascending": "use reverse=True for a descending order"},
    "key": {"by subset": "use key=..."},
    "how": {"join_type": "use how=..."},
    "suffix": {"suffixes right_suffix": "use suffix=..."},
    "fraction": {"frac": "use fraction=..."},
    "seed": {"random_state": "use seed=..."},
    "separator": {"sep delimiter": "use separator=..."},
    "null_values": {
        "na_values": "use null_values=...",
        "dtype dtypes schema schema_overrides": "use types=...",
        "infer_schema": 'use types="infer"',
        "header has_header has_headers": 'for a file without a header, use options="header=none"',
    },
    "columns": {"usecols": "use columns=..."},
    "threads": {"num_cpus n_workers num_workers": "use threads=..."},
}

# Advice for methods that get more positional arguments than they take.
POSITIONAL = {"agg": 'name each total, as in agg(mean_price=("price", "mean"))'}
