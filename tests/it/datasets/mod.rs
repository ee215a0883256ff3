//! Rust Datasets over user-defined types. `table` checks results; this file tests the cases that are rejected.

mod sums;
mod table;

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use gristmill::dataset::{Dataset, Settings, read_csv, read_json, read_text};
use gristmill_engine::job::Observer;
use gristmill_sim::Test;
use serde::{Deserialize, Deserializer, Serialize};

use crate::program::Folder;

#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
struct Caseless(String);

impl Ord for Caseless {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.to_lowercase().cmp(&other.0.to_lowercase())
    }
}

impl PartialOrd for Caseless {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Caseless {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

#[derive(Default)]
struct Notes(Mutex<Vec<String>>);

impl Observer for Notes {
    fn note(&self, message: &str) {
        self.0.lock().unwrap().push(message.into());
    }
}

#[track_caller]
fn fails(result: Result<impl Debug, gristmill::Error>, words: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(words) && !message.contains("--"), "{message}");
}

#[test]
fn types_that_come_back_changed_are_refused_and_never_skipped() {
    fn doubled<'d, D: Deserializer<'d>>(from: D) -> Result<u8, D::Error> {
        u8::deserialize(from).map(|n| n.wrapping_mul(2))
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Sack(#[serde(deserialize_with = "doubled")] u8);
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Stone {
        #[serde(skip)]
        _Spare,
        Upper,
        Lower,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Sparse {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    }
    let (folder, mut settings) = (Folder::new(), Settings::default());
    settings.options.skip_bad_records = 9;
    let sacks = read_json::<Sack>(folder.file("sacks", "3\n")).with(settings.clone());
    fails(sacks.collect(), "Sack");
    fails(sacks.map(|sack| (0, sack)).reduce_by_key(|a, _| a).count(), "Sack");
    assert_eq!(sacks.map(|sack| sack.0).collect().unwrap(), [6]);
    fails(read_json::<Stone>(folder.file("stones", "\"Upper\"\n")).distinct().count(), "Stone");
    fails(read_json::<Sparse>(folder.file("rows", "{}\n")).with(settings).collect(), "Sparse");
}

#[test]
fn a_column_that_the_header_lacks_is_refused_if_another_resembles_it() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Miller {
        name: String,
        first_day: Option<u8>,
    }
    let folder = Folder::new();
    for name in ["First Day", "first_dayy", "frist_day", "fist_day"] {
        let file = folder.file("spelt", format!("name,{name}\nann,3\n"));
        fails(read_csv::<Miller>(file).count(), &format!("alias = {name:?}"));
    }
    assert_eq!(read_csv::<Miller>(folder.file("short", "name,last_day\nann,9\n")).count().unwrap(), 1);
}

#[test]
fn messages_name_settings_and_no_flags() {
    let (folder, notes) = (Folder::new(), Arc::<Notes>::default());
    fails(read_text(folder.file("latin", b"caf\xe9\n")).count(), "Options::encoding");
    let settings = Settings { observer: notes.clone(), ..Settings::default() };
    fails(read_csv::<(String, u8)>(folder.file("cities", b"city,n\nK\xf6ln,1\n")).count(), "Options::encoding");
    fails(read_csv::<(u8, u8)>(folder.file("numbers", "1,2\n3,4\n")).count(), "with the format csv,header=none");
    let rows = read_csv::<(u8, u8)>(folder.file("titled", "Sales\n\na,b\n1,2\n")).with(settings);
    rows.write(folder.path().join("out")).unwrap();
    assert!(notes.0.lock().unwrap()[0].contains("read_rows with the format csv,header=1"));
    fails(rows.write(folder.path().join("out")), "`overwrite`");
}

#[test]
fn a_test_finds_wrong_reductions_of_any_values_and_blames_no_set() {
    let check = |job: Dataset<(u8, String)>| Test::new(job).input("in", "8\n1\n64\n27\n").seeds(0..1).try_check();
    let lines = || read_text("in").map(|line| (0_u8, line.to_owned()));
    let means = lines().map_values(|text| text.parse::<f64>().unwrap()).reduce_by_key(f64::midpoint);
    for wrong in [means.map_values(|mean| mean.to_string()), lines().reduce_by_key(|a, b| a + &b)] {
        let failure = check(wrong).unwrap_err().to_string();
        assert!(failure.contains("reduce_by_key at") && failure.contains("not commutative"), "{failure}");
    }
    let sets = lines().map_values(|text| HashSet::from([text])).reduce_by_key(|a, b| &a | &b);
    assert_eq!(Test::new(sets).input("in", "8\n1\n64\n27\n").seeds(0..1).check(), ["0\t[\"1\",\"27\",\"64\",\"8\"]"]);
}
