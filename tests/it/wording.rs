//! The wording of help and messages: the text that a newcomer must see first, and singular forms for a count of one.

use crate::program::folder;

#[test]
fn the_help_of_wordcount_begins_with_what_a_word_is() {
    let help = folder().out("run wordcount --help");
    let first = help.split("Usage:").next().unwrap();
    assert!(["letters and digits", "any language", "café"].iter().all(|word| first.contains(word)), "{first}");
}

#[test]
fn counts_of_one_are_singular() {
    let f = folder();
    f.file("d/a", "x");
    f.file("d/.b", "x");
    let plan = f.out("run wordcount d --explain --threads 1 --reducers 1");
    for text in ["1 input of 1 byte\n", "1 hidden file or folder,", "1 unit for 1 thread\n", "1 part to"] {
        assert!(plan.contains(text), "{text}: {plan}");
    }
    let run = f.run("run wordcount d -o out --reducers 1");
    assert!(run.err.contains("wrote 1 record in 1 part to out; read 1 byte in"), "{run:?}");
}
