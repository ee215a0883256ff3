//! Runs the jobs on this machine, and on simulated clusters with faults.

use std::fs;
use std::process::Command;

use datasets::{cities, pagerank, word_count};
use gristmill_sim::{Fault, Target, Test};
use proptest::prelude::*;

const TEXT: &str = "the mill grinds corn\nand the miller sleeps\nwhile the water turns the wheel\n";
const USERS: &str = "name,city\nann,Oslo\nbob,Lima\ncy,Oslo\n";
const ORDERS: &str = r#"{"user": "ann", "cents": 250}
{"user": "bob", "cents": 100}
{"user": "cy", "cents": 5}
"#;

#[test]
fn the_word_count_survives_a_bad_day() {
    let counts = Test::new(word_count("text")).input("text", TEXT).seeds(0..200).check();
    assert!(counts.contains(&"the\t4".to_string()));
}

#[test]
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

#[test]
fn the_program_writes_a_table() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("users.csv"), USERS).unwrap();
    fs::write(folder.path().join("orders.jsonl"), ORDERS).unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_datasets"));
    let done = program.args(["cities", "users.csv", "orders.jsonl", "out"]).current_dir(&folder).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&done.stdout), "wrote 2 records\n", "{done:?}");
    let table = fs::read_to_string(folder.path().join("out/part-00000.csv")).unwrap();
    assert_eq!(Vec::from_iter(table.lines()), ["name,cents", "Lima,100", "Oslo,255"]);
}
