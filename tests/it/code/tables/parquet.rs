//! Parquet inputs that pyarrow and DuckDB have written.

use super::{SAME, outside};
use crate::program::Folder;

#[test]
#[ignore = "slow"]
fn all_types_and_codecs_give_the_rows_of_pyarrow() {
    let python = outside();
    let f = Folder::new();
    let write = "
from datetime import *; from decimal import Decimal; import uuid, pickle
table = pa.table({
    'small': pa.array([1, None], pa.int8()), 'large': pa.array([2**64 - 1, 0], pa.uint64()), 'half': pa.array([1.5, None], pa.float16()),
    'text': pa.array(['é\\n', None], pa.large_string()), 'kind': pa.array(['a', None]).dictionary_encode(), 'raw': [b'\\xff', None],
    'price': [Decimal('-0.05'), None], 'wide': pa.array([Decimal(10**50), None], pa.decimal256(60, 2)), 'id': pa.array([uuid.UUID(int=7).bytes, None], pa.uuid()),
    'day': [date(1, 1, 1), date(9999, 12, 31)], 'at': [time(23, 59, 59, 1), None], 'took': [timedelta(-1, 5), None], 'none': [None, None],
    'local': [datetime(9999, 12, 31, 23), datetime(1500, 1, 1)], 'utc': pa.array([1, None], pa.timestamp('ms', 'Asia/Tokyo')),
    'nested': [[{'a': [1, None]}, None], []], 'map': pa.array([[(1, 'x')], None], pa.map_(pa.int32(), pa.string())),
    'vector': pa.array([[1, 2], [3, 4]], pa.list_(pa.float32(), 2)),
})
for codec in ['none', 'snappy', 'gzip', 'zstd', 'lz4', 'brotli']:
    pq.write_table(table, f'in-{codec}', compression=codec, row_group_size=1, use_deprecated_int96_timestamps=codec == 'gzip')
pickle.dump(table.to_pylist(), open('want', 'wb'))
";
    f.outside(&python, write);
    let code = "import pickle\nWANT = pickle.load(open('want', 'rb'))\ndef map(_, row):\n    yield WANT.index(row), 1\n\
                def reduce(key, values):\n    return sum(values)\n";
    assert_eq!(f.job(code, &format!("in-* --file want --python {}", python.display())).silent(), "0\t6\n1\t6\n");
}

#[test]
#[ignore = "slow"]
fn row_groups_are_read_once_whatever_the_chunks() {
    let python = outside();
    let f = Folder::new();
    f.outside(&python, "duckdb.sql(\"copy (select i, md5(i::text) h, 'w' || i % 2 w from range(200000) t(i)) to 'in' (format parquet, row_group_size 9000)\")");
    let sum = "def map_batch(_, rows):\n    yield 'sum', sum(row['i'] for row in rows)\ndef reduce(key, values):\n    return sum(values)\n";
    let arrow =
        format!("batch_format = 'pyarrow'\n{}", sum.replace("row['i'] for row in rows", "rows['i'].to_pylist()"));
    for code in [sum, &arrow] {
        assert_eq!(f.job(code, &format!("in --python {}", python.display())).silent(), "sum\t19999900000\n");
    }
    for chunk in ["4KiB", "1MiB"] {
        assert_eq!(
            f.run(&format!("run wordcount in --columns w --chunk-size {chunk}")).silent(),
            "w0\t100000\nw1\t100000\n"
        );
    }
    f.out("run sort in --columns h --reducers 4 -o sorted");
    assert!(f.out("cat sorted").lines().is_sorted() && f.read("sorted/part-00003").lines().count() > 20_000);
    assert_eq!(f.run("run grep --lines :77, in").noted("lines of JSON").lines().count(), 1);
    f.run("run wordcount in --columns x").refused("in has no column x; its columns are i, h, w");
}

#[test]
#[ignore = "slow"]
fn folders_give_their_columns() {
    let python = outside();
    let f = Folder::new();
    f.outside(&python, "pq.write_to_dataset(pa.table({'n': [1, 2], 'year': [2026, None], '_shop': ['a/b', '7']}), 'in', ['year', '_shop'])");
    let want = "{\"n\": 1, \"year\": 2026, \"_shop\": \"a/b\"}\n{\"n\": 2, \"year\": null, \"_shop\": \"7\"}\n";
    assert_eq!(f.job(SAME, "in").silent(), want);
    assert_eq!(
        f.job(SAME, "in --columns _shop,n").silent(),
        "{\"_shop\": \"a/b\", \"n\": 1}\n{\"_shop\": \"7\", \"n\": 2}\n"
    );
    assert_eq!(f.out("run distinct in --columns _shop"), "7\na/b\n");
}

#[test]
fn damage_fails_the_job_or_costs_its_row_group() {
    let python = outside();
    let f = Folder::new();
    let write = "pq.write_table(pa.table({'w': ['rye', 'oats']}), 'whole', row_group_size=1, compression='none', write_page_checksum=True)
whole = open('whole', 'rb').read()
open('cut', 'wb').write(whole[:-9]); open('changed', 'wb').write(whole.replace(b'rye', b'dye', 1))";
    f.outside(&python, write);
    for name in ["cut", "changed"] {
        f.run(&format!("run wordcount {name}")).refused("cut short or damaged");
    }
    assert_eq!(f.run("run wordcount cut changed --columns w --skip-bad-records 2").noted("skipped 2"), "oats\t1\n");
    f.fed("run wordcount", std::fs::read(f.path().join("whole")).unwrap()).refused("only from a file or a bucket");
}
