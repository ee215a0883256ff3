//! All steps of a job read the files that existed when the job began, and no job reads the results that it replaces.

use super::Both;
use crate::program::until;

/// Counts the lines of `a` in the first step, which waits while the file GATE exists, and of `a` and `b` in later ones.
const TWICE: &str = "import os, time
inputs = ['a', 'b']
def one(name, line): yield 'lines', 1
def count(key, ones):
    while os.path.exists('GATE'): time.sleep(0.05)
    return sum(ones)
steps = [step(name='first', inputs='a', map=one, reduce=count),
    step(inputs=['first', 'a', 'b'], map={'a': one, 'b': one}, reduce=lambda key, *sides: [sum(side) for side in sides])]
";

/// Writes the code and the inputs of [`TWICE`].
fn prepared() -> Both {
    let both = Both::new();
    both.file("job.py", TWICE.replace("GATE", both.folder.path().join("gate").to_str().unwrap()));
    both.file("a/1", "x\ny\n");
    both.file("b/1", "z\n");
    both
}

const JOB: &str = "python job.py --input a=a/ --input b=b/";

#[test]
#[ignore = "slow"]
fn later_steps_ignore_added_files_and_fail_at_changed_ones() {
    let both = prepared();
    for (n, (files, result)) in [(["a/2", "b/2"], "lines\t[2, 2, 1]\n"), (["b/1", "b/1"], "")].into_iter().enumerate() {
        let gate = both.folder.file("gate", "");
        let job = both.ask(&format!("submit {JOB} -o out{n} --detach")).out;
        until("the first step to be planned", || both.latest()["maps"]["total"] != 0);
        files.iter().for_each(|file| both.file(file, "three\nmore\nlines\n"));
        std::fs::remove_file(gate).unwrap();
        let done = both.ask(&format!("job watch {job}"));
        assert_eq!(done.err.contains("b/1 has changed"), result.is_empty(), "{done:?}");
        assert_eq!(both.ask(&format!("cat out{n}")).out, result);
    }
}

#[test]
fn results_below_an_input_are_not_read() {
    for command in ["run", "submit"] {
        let both = prepared();
        let job = format!("{command} {JOB} -o out --keep-steps a/kept --overwrite");
        assert_eq!((both.ask(&job).code, &*both.ask("cat out").out), (Some(0), "lines\t[2, 2, 1]\n"), "{command}");
        let done = both.ask(&job);
        assert!(done.code != Some(0) && done.err.contains("a/kept/first is the output"), "{command}: {done:?}");
        let job = format!("{command} wordcount b/ -o b/words --overwrite");
        assert_eq!(both.ask(&job).code, Some(0));
        let done = both.ask(&job);
        assert!(done.code != Some(0) && done.err.contains("b/words"), "{command}: {done:?}");
        assert_eq!(both.ask(&format!("{command} wordcount b/words -o b/words --overwrite")).code, Some(0));
    }
}
