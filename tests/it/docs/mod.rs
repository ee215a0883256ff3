//! Runs the examples of the manual as printed: `README.md` and the pages in `docs`, each page in one shell, from top
//! to bottom, in a new folder with a copy of `examples`. The module `kubernetes` runs those of `k8s/*.md`.
//!
//! `page` reads the blocks of a page and explains how to mark them, `shell` runs commands, and `compare` compares their
//! output with the page. `links` checks the links between pages, and `rust` their blocks of Rust.

mod compare;
mod links;
mod page;
mod rust;
mod shell;

use std::fs;
use std::path::Path;

use crate::program::PATIENT;
use page::Step;
pub(crate) use shell::Shell;

/// The page that kills nodes, and therefore waits for a lease to expire.
const CLUSTER: &str = "docs/guides/cluster.md";
/// Node timeouts for that page: the lease that it documents, and an election timeout that a busy machine rarely hits.
const CLUSTER_TIMES: &str = "election=1000,lease=10000";
/// The page that installs the package.
const TUTORIAL: &str = "docs/tutorial.md";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The paths of all pages, from the repository's root.
fn pages() -> Vec<String> {
    let mut pages = vec!["README.md".to_string()];
    for folder in ["docs", "docs/concepts", "docs/guides", "docs/reference", "k8s"] {
        let names = fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().file_name());
        pages.extend(names.map(|name| format!("{folder}/{}", name.display())).filter(|path| path.ends_with(".md")));
    }
    pages.sort();
    pages
}

pub(crate) fn read(page: &str) -> String {
    fs::read_to_string(root().join(page)).unwrap()
}

fn is_installed(tool: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap()).any(|folder| folder.join(tool).is_file())
}

/// Runs the examples of a page until one fails. The error begins with the number of its line.
fn follow(text: &str, times: &'static str) -> Result<(), String> {
    if page::steps(text)?.is_empty() { Ok(()) } else { follow_in(&mut Shell::start(times), text) }
}

/// Like [`follow`], in a shell that has been started.
pub(crate) fn follow_in(shell: &mut Shell, text: &str) -> Result<(), String> {
    for (line, step) in page::steps(text)? {
        match step {
            Step::Needs(tool) if is_installed(&tool) => {}
            Step::Needs(tool) => return Err(format!("{line}: install {tool}")),
            Step::File { name, text } => shell.save(&name, &text),
            Step::Compile { source, text } => {
                rust::check_excerpt(&source, &text).map_err(|why| format!("{line}: {why}"))?;
            }
            Step::Run(example) => {
                let checked = shell.run(&example.command).and_then(|ended| compare::check(&example, &ended));
                checked.map_err(|why| format!("{line}: {}\n{why}\n{}", example.command, shell.logs()))?;
            }
        }
    }
    Ok(())
}

fn follow_all(is_chosen: impl Fn(&str) -> bool, times: &'static str) {
    let chosen: Vec<String> = pages().into_iter().filter(|page| is_chosen(page)).collect();
    assert!(!chosen.is_empty());
    let failure = |page: &String| follow(&read(page), times).err().map(|why| format!("{page}:{why}"));
    let failures: Vec<String> = chosen.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
#[ignore = "slow"]
fn the_page_on_clusters_leads_to_jobs_that_survive_kills() {
    follow_all(|page| page == CLUSTER, CLUSTER_TIMES);
}

#[test]
#[ignore = "slow"]
fn examples_of_the_other_pages_run_as_printed() {
    follow_all(|page| ![CLUSTER, TUTORIAL].contains(&page) && !page.starts_with("k8s/") && !needs_tools(page), PATIENT);
}

/// Runs the program of the tests instead of compiling another.
#[test]
fn the_first_command_of_the_readme_prints_what_it_shows() {
    let readme = read("README.md");
    let (_, rest) = readme.split_once("$ cargo run --release --no-default-features --").unwrap();
    let (example, _) = rest.split_once("```").unwrap();
    follow(&format!("```console\n$ gristmill{example}```"), PATIENT).unwrap();
}

#[test]
#[ignore = "needs curl, clang and wasm-ld"]
fn examples_that_use_other_programs_run_as_printed() {
    follow_all(needs_tools, PATIENT);
}

fn needs_tools(page: &str) -> bool {
    page::steps(&read(page)).unwrap().iter().any(|(_, step)| matches!(step, Step::Needs(_)))
}

/// Installs a prebuilt wheel instead of the clone, which pip would have to compile.
#[test]
#[ignore = "needs a wheel from packaging/build: set GRISTMILL_WHEEL"]
fn the_tutorial_runs_as_printed() {
    let wheel = fs::canonicalize(std::env::var_os("GRISTMILL_WHEEL").unwrap()).unwrap();
    let text = read(TUTORIAL).replace("pip install .\n", &format!("pip install {wheel:?}\n"));
    follow(&text, PATIENT).unwrap_or_else(|why| panic!("{TUTORIAL}:{why}"));
}

#[test]
fn wrong_examples_are_found() {
    for (text, error) in [
        ("```\necho a\n```", "1: this block is not run"),
        ("text\n```yaml\na: b\n```", "2: this block is not run"),
        ("<!-- not run: -->\n```sh\ntrue\n```", "2: unknown mark"),
        ("<!-- not run: Rust -->\n```rust\nf();\n```", "2: this block is not compiled"),
        ("<!-- compiled in: src/main.rs -->\n```rust\nfn main()\n\nf();\n```", "2: src/main.rs lacks:\nf();"),
        ("```sh\ntrue", "1: this block does not end"),
        ("```console\na\n```", "2: output without a command"),
        ("```sh\ntrue\nfalse | cat\n```", "3: false | cat\nthe exit code is 1"),
        ("<!-- fails with: 3 -->\n```sh\ntrue\n```", "3: true\nthe exit code is 0"),
        ("```console\n$ echo a\nb\n```", "2: echo a\nit does not print: b"),
        ("```console\n$ echo a\n```", "2: echo a\nthe page lacks: a"),
        ("```sh\ngristmill serve --unknown &\ntrue\n```", "3: true\na node has ended"),
    ] {
        let found = follow(text, PATIENT).unwrap_err();
        assert!(found.starts_with(error), "{text}: {found}");
    }
}
