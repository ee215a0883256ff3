//! Runs the jobs on this machine, and on simulated clusters with faults.

use std::fs;
use std::process::Command;

use datasets::{cities, pagerank, word_count};
use gristmill_sim::{Fault, Target, Test};
use proptest::prelude::*;

const USERS: &str = "name,city\nann,Oslo\nbob,Lima\ncy,Oslo\n";
const ORDERS: &str = r#"{"user": "ann", "cents": 250}
{"user": "bob", "cents": 100}
{"user": "cy", "cents": 5}
"#;

#[ignore = "slow"]
#[test]
fn survives_a_bad_day() {
    let test = Test::new(word_count("text")).input("text", "to be or\nnot to be\n");
    assert_eq!(test.clone().seeds(0..200).check(), ["be\t2", "not\t1", "or\t1", "to\t2"]);
    test.seeds(0..10).in_step(1, Fault::kill(Target::Leader)).check();
}

#[test]
#[ignore = "slow"]
fn ranks_add_up_to_the_number_of_pages() {
    let ranks = Test::new(pagerank("links", 2)).input("links", "1 2\n1 3\n2 3\n3 1\n4 3\n").seeds(0..5).check();
    let sum: f64 = ranks.iter().map(|line| line.split_once('\t').unwrap().1.parse::<f64>().unwrap()).sum();
    assert!(ranks.len() == 4 && (sum - 4.0).abs() < 1e-9, "{ranks:?}");
}

#[test]
fn the_join_survives_the_loss_of_the_leader_and_of_a_worker() {
    let test = Test::new(cities("users", "orders")).input("users", USERS).input("orders", ORDERS).seeds(0..5);
    let test = test.in_step(2, Fault::kill(Target::Leader)).in_step(3, Fault::kill(Target::W(0)));
    assert_eq!(test.check(), ["Lima\t100", "Oslo\t255"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn each_word_is_counted_once(text in "[ab \n]{0,40}", seed in 0..1000_u64) {
        let counts = Test::new(word_count("text")).input("text", &text).seeds(seed..seed + 1).check();
        let total: usize = counts.iter().map(|line| line.split_once('\t').unwrap().1.parse::<usize>().unwrap()).sum();
        prop_assert_eq!(total, text.split_whitespace().count());
    }
}

/// Runs the program over these files. Returns its messages, and the first part of its output `out`.
fn program(arguments: &str, files: &[(&str, &str)], part: &str) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
    let done =
        Command::new(env!("CARGO_BIN_EXE_datasets")).args(arguments.split(' ')).current_dir(&folder).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    (String::from_utf8_lossy(&done.stderr).into(), fs::read_to_string(folder.path().join("out").join(part)).unwrap())
}

#[test]
fn a_dataset_is_an_app_of_the_command_line() {
    let arguments = "run cities --input users=u.csv --input orders=o.jsonl --output-format csv -o out";
    let (_, table) = program(arguments, &[("u.csv", USERS), ("o.jsonl", ORDERS)], "part-00000.csv");
    assert_eq!(Vec::from_iter(table.lines()), ["name,cents", "Lima,100", "Oslo,255"]);
}

#[test]
fn a_title_above_the_header_gets_a_note() {
    let arguments = "run cities --input users=u.csv --input orders=o.jsonl --output-format csv -o out";
    let users = format!("Our users\n\n{USERS}");
    let (messages, table) = program(arguments, &[("u.csv", &users), ("o.jsonl", ORDERS)], "part-00000.csv");
    assert!(messages.contains("u.csv has rows above its header"), "{messages}");
    assert_eq!(Vec::from_iter(table.lines()), ["name,cents", "Lima,100", "Oslo,255"]);
}
