//! The order of lines with equal keys in jobs of scripts. The expected orders were recorded from Hadoop 3.3.4 in local
//! mode, with a mapper that divides each line at its tab, and no reducer.

use crate::program::Folder;

/// Lines whose values are `name` and the line's number, with up to `keys` different keys.
fn lines(count: u32, keys: u32, name: &str) -> String {
    (0..count).map(|n| format!("{}\t{name}{n}\n", (n * n + n / 3) % keys)).collect()
}

/// The values in each part of a job over these files.
#[track_caller]
fn values(files: &[String], flags: &[&str]) -> Vec<String> {
    let f = Folder::new();
    for (n, text) in files.iter().enumerate() {
        f.file(&format!("in/{n}"), text);
    }
    let parts = f.parts(&[flags, &["-input", "in", "-mapper", "cat"]].concat());
    let values = |part: &String| part.split_whitespace().skip(1).step_by(2).collect::<Vec<_>>().join(" ");
    parts.iter().map(values).collect()
}

#[test]
fn equal_keys_of_a_small_file_have_the_order_of_hadoop() {
    assert_eq!(values(&[lines(6, 2, "")], &[]), ["5 3 2 0 4 1"]);
    let two = [
        "8 23 7 5 35 38 16 1 31 20 22 37 10 36 28 27 21 6 13 12 25",
        "18 14 33 3 29 15 30 0 19 34 4 11 17 24 39 26 2 32 9",
    ];
    for flags in [&[][..], &["-reducer", "cat"], &["-combiner", "cat"]] {
        assert_eq!(values(&[lines(40, 5, "")], &[flags, &["-numReduceTasks", "2"]].concat()), two, "{flags:?}");
    }
    let comparator = "mapred.output.key.comparator.class=KeyFieldBasedComparator";
    let top = ["-D", comparator, "-D", "mapred.text.key.comparator.options=-nr", "-reducer", "head -10"];
    assert_eq!(values(&[lines(40, 12, "")], &top), ["22 31 30 29 3 39 20 16 25 33"]);
}

/// These keys cause so many bad pivots that the sort falls back to heapsort for the last 16 lines.
#[test]
fn keys_that_defeat_the_quicksort_have_the_order_of_hadoop() {
    let keys = "01 49 50 48 49 50 48 49 50 47 45 43 41 39 37 35 33 31 29 27 25 23 21 19 17 15 13 11 09 07 05 03 \
                50 30 46 28 48 26 44 24 49 22 42 20 50 18 40 16 48 14 38 12 49 10 36 08 50 06 34 04 48 02 32 00";
    let text = keys.split(' ').enumerate().map(|(n, key)| format!("{key}\t{n}\n")).collect();
    let got = values(&[text], &[]).concat();
    assert!(got.ends_with(" 9 6 60 3 36 48 52 40 4 1 7 2 5 44 8 32 56"), "{got}");
}
