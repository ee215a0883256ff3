//! Runs the examples' program, and compares its results with those of plain code.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// A folder in which the program runs.
struct Folder(tempfile::TempDir);

impl Folder {
    fn with(files: &[(&str, &str)]) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        fs::create_dir(folder.0.path().join("in")).unwrap();
        files.iter().for_each(|(name, text)| fs::write(folder.0.path().join(name), text).unwrap());
        folder
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chains"));
        command.args(line.split(' ')).current_dir(self.0.path()).env("HOME", self.0.path());
        command
    }

    /// Standard output of a command that succeeds, or else its exit code and standard error.
    fn run(&self, line: &str) -> Result<String, String> {
        let done = self.command(line).output().unwrap();
        match done.status.code() {
            Some(0) => Ok(String::from_utf8(done.stdout).unwrap()),
            code => Err(format!("{code:?} {}", String::from_utf8_lossy(&done.stderr))),
        }
    }
}

const LOGS: [(&str, &str); 2] =
    [("in/users", "ann\tOslo\nbo\tLima\ncy\tRome\nann\tBern\n"), ("in/orders", "ann\t5\r\ndee\t9\n\nbo\t2\nann\t1")];
const JOIN: &str = "join --input left=in/users --input right=in/orders";

#[test]
fn logs_are_joined_in_input_order() {
    let folder = Folder::with(&LOGS);
    let (first, last) = ("ann\tOslo\t5\nann\tOslo\t1\nbo\tLima\t2\n", "ann\tBern\t5\nann\tBern\t1\n");
    assert_eq!(folder.run(&format!("run {JOIN}")).unwrap(), format!("{first}{last}"));
    assert_eq!(folder.run(&format!("run {JOIN} --keep-left")).unwrap(), format!("{first}cy\tRome\t\n{last}"));
}

#[test]
fn words_are_weighed() {
    let folder = Folder::with(&[("in/a", "mill mill corn the"), ("in/b", "the rye corn"), ("in/c", "the")]);
    let (rare, half) = (3_f64.ln(), 1.5_f64.ln());
    let want = [("a", rare / 2.0, "mill"), ("a", half / 4.0, "corn"), ("b", rare * (1.0 / 3.0), "rye")];
    let want = want.into_iter().chain([("b", half * (1.0 / 3.0), "corn"), ("c", 0.0, "the")]);
    let want: String = want.map(|(file, weight, word)| format!("in/{file}\t{weight}\t{word}\n")).collect();
    assert_eq!(folder.run("run weights in --top 2").unwrap(), want);
}

/// Links among 1,000 pages. Some pages have none, and nothing links to others.
fn links() -> (Vec<(u32, u32)>, String) {
    let links = Vec::from_iter((0..5000_u32).map(|n| (n * 7 % 900, 100 + n.wrapping_mul(2_654_435_761) % 900)));
    let text = links.iter().map(|(page, target)| format!("{page} {target}\n")).collect();
    (links, text)
}

#[test]
fn ranks_are_those_of_a_plain_program() {
    let (links, text) = links();
    let mut counts = BTreeMap::<u32, f64>::new();
    links.iter().for_each(|(page, _)| *counts.entry(*page).or_default() += 1.0);
    let mut want: BTreeMap<u32, f64> = links.iter().flat_map(|(page, target)| [(*page, 1.0), (*target, 1.0)]).collect();
    for _ in 0..5 {
        let mut next: BTreeMap<u32, f64> = want.keys().map(|page| (*page, 0.15)).collect();
        links
            .iter()
            .for_each(|(page, target)| *next.entry(*target).or_insert(0.15) += 0.85 * want[page] / counts[page]);
        want = next;
    }
    let ranks = Folder::with(&[("in/links", &text)]).run("run pagerank in/links --rounds 5").unwrap();
    assert_eq!(ranks.lines().count(), want.len());
    for (page, rank) in ranks.lines().map(|line| line.split_once('\t').unwrap()) {
        assert!((rank.parse::<f64>().unwrap() - want[&page.parse().unwrap()]).abs() < 1e-9, "{page} {rank}");
    }
}

/// The whole message for a bad link. It does not advise skipping it, which a job with steps cannot.
const BAD: &str = "bad record in in/bad at byte 4: it does not have two numbers below 2^32; \
                   it begins with '3 4294967296'";

#[test]
fn steps_are_explained_and_kept_and_mistakes_named() {
    let folder = Folder::with(&[("in/links", "1 2\n1 3\n"), ("in/bad", "1 2\n3 4294967296\n")]);
    let help = folder.run("run pagerank --help").unwrap();
    assert!(help.starts_with("Rank pages") && help.contains("--rounds <N>") && help.contains("--keep-steps"), "{help}");
    let plan = folder.run("run pagerank in/links --explain").unwrap();
    assert!(plan.contains("shares: map pages, with first in memory; repeat"), "{plan}");
    folder.run("run pagerank in/links --keep-steps kept").unwrap();
    assert_eq!(folder.run("cat kept/degrees").unwrap(), "\0\0\0\x01\t2\n");
    for (line, message) in [
        ("run pagerank in/bad", BAD),
        ("run pagerank in/links --rounds 0", "step shares must have 1 to 10000 rounds"),
        ("run join --input left=in/links", "input right is missing"),
    ] {
        let e = folder.run(line).unwrap_err();
        assert!(e.contains(message), "{e}");
    }
    folder.run("run pagerank in/bad --skip-bad-records 1 --rounds 1 -o skipped").unwrap();
    assert_eq!(folder.run("cat skipped").unwrap().lines().count(), 2);
}

/// A process that is killed when it is dropped.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn a_cluster_gives_the_bytes_of_one_machine() {
    let folder = Folder::with(&[LOGS[0], LOGS[1], ("in/links", &links().1)]);
    let mut serve = folder.command("serve --no-login --data node --store . --listen 127.0.0.1:0");
    let mut node = Node(serve.stderr(Stdio::piped()).spawn().unwrap());
    let mut log = BufReader::new(node.0.stderr.take().unwrap()).lines().map_while(Result::ok);
    let port =
        |line: String| line.split("127.0.0.1:").nth(1)?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    let port: u16 = log.find_map(port).unwrap();
    std::thread::spawn(|| log.for_each(drop));
    for job in [JOIN, "pagerank in/links --rounds 3", "weights in"] {
        folder.run(&format!("submit {job} -o out --overwrite --at 127.0.0.1:{port}")).unwrap();
        assert_eq!(folder.run("cat out").unwrap(), folder.run(&format!("run {job}")).unwrap(), "{job}");
    }
    fs::write(folder.0.path().join("in/bad"), "1 2\n3 4294967296\n").unwrap();
    let e = folder.run(&format!("submit pagerank in/bad -o bad --at 127.0.0.1:{port}")).unwrap_err();
    assert!(e.contains(&format!("chains: step edges: {BAD}")), "{e}");
    let job = "pagerank in/bad --skip-bad-records 1 --rounds 1";
    folder.run(&format!("submit {job} -o bad --at 127.0.0.1:{port}")).unwrap();
    assert_eq!(folder.run("cat bad").unwrap(), folder.run(&format!("run {job}")).unwrap());
}
