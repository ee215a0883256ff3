//! Tests of commits that race with each other, or crash at any step. `python/tests/test_append.py` tests whole jobs.

mod world;
mod years;

use proptest::prelude::*;

use super::intent::Intent;
use super::*;
use crate::output::PartSummary;

/// The manifest of a job whose parts have these names, and one record each.
fn output(names: &[&str]) -> Manifest {
    let summary = PartSummary { records: 1, bytes: 1, crc32c: 0 };
    let parts = names.iter().map(|name| PartEntry { name: name.to_string(), summary }).collect();
    Manifest::new("test", parts, BTreeMap::new(), 0)
}

fn table(names: &[&str]) -> Table {
    Table::from_bytes(&output(names).to_bytes().unwrap()).unwrap()
}

fn commit(table: &Table, append: &Append, job: &str, names: &[&str]) -> Result<Commit, String> {
    Ok(table.commit(&Addition::from_output(append, job, &output(names), Schema::default(), [])?)?)
}

#[test]
fn a_partition_is_not_replaced_after_another_job_has_added_to_it() {
    let first = table(&["day=1/part-00000", "day=2/part-00000"]);
    let replacing = Append::new(Some(&first), true);
    let second = commit(&first, &Append::new(Some(&first), false), "a", &["day=2/part-00000"]).unwrap().table;
    let refusal = commit(&second, &replacing, "b", &["day=2/part-00000"]).unwrap_err();
    assert_eq!(refusal, "another job has written to day=2 meanwhile; run this job again");
    let third = commit(&second, &replacing, "b", &["day=1/part-00000"]).unwrap();
    assert_eq!(
        third.table.garbage(&third.intent.1),
        Garbage { parts: vec!["day=1/part-00000".into()], bad_list: None, has_ended: true }
    );
    assert_eq!(Manifest::from_bytes(&third.manifest).unwrap().records, 3, "earlier releases read the manifest");
}

#[test]
fn a_partition_is_replaced_however_an_earlier_release_has_named_its_folder() {
    let old = ["p=%5F_HIVE_DEFAULT_PARTITION__/part-00000", "p=%E2%82%AC/part-00000", "p=/part-00000"];
    let first = table(&old);
    let new = ["p=\u{20ac}/part-00000", "p=__HIVE_DEFAULT_PARTITION__/part-00000-empty-1"];
    let second = commit(&first, &Append::new(Some(&first), true), "a", &new).unwrap();
    assert_eq!(second.table.garbage(&second.intent.1).parts, old[1..]);
}

#[test]
fn a_table_keeps_the_spelling_of_its_partition_column() {
    let first = table(&["a%20b=1/part-00000"]);
    let second = commit(&first, &Append::new(Some(&first), false), "a", &["a b=x%20y/part-00000"]).unwrap();
    assert!(second.parts[0].1.starts_with("a%20b=x%20y/part-v"), "{:?}", second.parts);
}

#[test]
fn two_jobs_cannot_add_the_same_input() {
    let empty = Table::from_bytes(&Table::empty()).unwrap();
    let mut append = Append::new(None, false);
    append.inputs = Some(BTreeMap::from([("/in/a".into(), ledger::stamp(5, "x"))]));

    let added = commit(&empty, &append, "a", &["part-00000"]).unwrap().table;
    let refusal = commit(&added, &append, "b", &["part-00000"]).unwrap_err();
    assert!(refusal.starts_with("another job has added /in/a"), "{refusal}");
}

#[test]
fn no_manifest_or_intent_leads_out_of_the_table() {
    for name in ["../part-0", "/part-0", "a//part-0", "_SUCCESS"] {
        assert!(Table::from_bytes(&output(&[name]).to_bytes().unwrap()).is_err(), "{name}");
        let intent = Intent { removes: vec![name.into()], ..Intent::default() }.stored("").1;
        assert_eq!(table(&[]).garbage(&intent).parts, [""; 0], "{name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each writer plans its commit against a possibly outdated version, and may die before it replaces the manifest,
    /// or before it deletes garbage.
    #[test]
    fn only_listed_parts_are_read_and_all_others_are_deleted(
        writers in prop::collection::vec((0..3_usize, 0..3_u8, any::<bool>(), 0..3_u8), 1..20),
    ) {
        let (mut versions, mut files, mut intents) = (vec![Table::empty()], BTreeSet::new(), Vec::new());
        for (n, (age, day, replaces, steps)) in writers.into_iter().chain([(0, 9, false, 2)]).enumerate() {
            let read = versions.len().saturating_sub(1 + age);
            let table = Table::from_bytes(&versions[read]).unwrap();
            let name = format!("day={day}/part-00000.jsonl");
            let tried = commit(&table, &Append::new(Some(&table), replaces), &n.to_string(), &[&name]).unwrap();
            prop_assert!(tried.parts.iter().all(|(_, name)| is_versioned(name) && files.insert(name.clone())));
            intents.push(tried.intent.1);
            if steps > 0 && read + 1 == versions.len() {
                versions.push(tried.manifest);
                for garbage in intents.iter().filter(|_| steps > 1).map(|intent| tried.table.garbage(intent)) {
                    files.retain(|name| !garbage.parts.contains(name));
                }
            }
            let listed = Listed::new(Manifest::from_bytes(&versions[versions.len() - 1]).unwrap());
            prop_assert!(files.iter().filter(|name| !listed.is_stray(name)).eq(listed.parts()));
            prop_assert!(day < 9 || files == *listed.parts());
        }
    }

    #[test]
    fn a_header_gives_its_columns_only_if_it_is_whole(names in prop::collection::vec("[a-zé,\"\n ]{1,5}", 1..5), cut in 0..40_usize) {
        let quoted = Vec::from_iter(names.iter().map(|name| format!("\"{}\"", name.replace('"', "\"\""))));
        let (header, of) = (quoted.join(",") + "\n", |bytes: &[u8]| Schema::of_part("part-0.csv", 0, bytes.into()));
        prop_assert_eq!(serde_json::json!(of(format!("{header}1").as_bytes())), serde_json::json!({"columns": names}));
        prop_assert_eq!(of(&header.as_bytes()[..cut.min(header.len())]), None);
    }
}
