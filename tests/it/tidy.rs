//! Rules for all sources: each file begins with a description, the engine reads no clock, and dependencies point one
//! way. `engine/clippy.toml` bans functions of the standard library by their paths.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    files(folder, "rs")
}

fn files(folder: &str, extension: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == extension) {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path, text));
            }
        }
    }
    assert!(!found.is_empty(), "{folder} has sources");
    found
}

const FOLDERS: [&str; 14] = [
    "src", "benches", "cluster", "dispatch", "engine", "examples", "fuzz", "k8s", "knob", "raft", "runners", "server",
    "sim", "tests",
];

#[test]
fn files_begin_with_a_description() {
    for (path, text) in FOLDERS.into_iter().flat_map(sources) {
        assert!(text.starts_with("//!"), "{} does not begin with //!", path.display());
    }
}

/// The modules of the engine. Each may use only those before it.
const LAYERS: &str = "sync sizes shrink exec mem value file_system scratch error codec format row stats output app totals reduce graph options report \
    input sort combine spill pipeline task job steps convert runner order join operators chain dataset registry apps bench fuzz lib";

#[test]
fn imports_of_the_engine_point_one_way() {
    imports_point_one_way("engine/src", LAYERS);
}

#[test]
fn imports_of_the_crate_code_point_one_way() {
    imports_point_one_way("runners/src", "cache sandbox process trial python streaming check wasm fuzz lib");
}

/// The folders of the Python package. Each may import only from those before it. Interpreters of jobs load none after `_worker`.
const ROOMS: &str = "_script _codec _checkpoint _task _calls _operators _connectors _job_file _importer _worker _client _plan _dataset __init__.py";

#[test]
fn the_python_package_has_imports_that_point_one_way() {
    let (import, package) =
        (Regex::new(r"(?m)^\s*(?:from|import) gristmill\b\.?(\w*)").unwrap(), root().join("python/gristmill"));
    let embedded = fs::read_to_string(root().join("runners/src/python/interpreter/package.rs")).unwrap();
    let place =
        |room: &str| ROOMS.split(' ').position(|own| own == room).unwrap_or_else(|| panic!("add {room} to the rooms"));
    for (path, text) in files("python/gristmill", "py") {
        let room = path.strip_prefix(&package).unwrap().iter().next().unwrap().to_str().unwrap();
        assert!(text.starts_with("\"\"\""), "{} does not begin with a docstring", path.display());
        for found in import.captures_iter(&text) {
            assert!(place(&found[1]) <= place(room), "{} imports {}, which lies above it", path.display(), &found[1]);
        }
        let listed = embedded.split(';').find(|list| list.contains(&format!("\"{room}/\":"))).unwrap_or("\"__init__\"");
        assert!(listed.contains(&format!("{:?}", path.file_stem().unwrap())), "package.rs lacks {}", path.display());
    }
}

/// The modules of `runners/src/python`, and the submodules of each. A module may use only those listed before it.
const PYTHON_MODULES: [(&str, &str); 10] = [
    ("", "frame codec plan steps output input saved install interpreter calls task runner"),
    ("codec", "marshal tags objects key iso exported number cells inference parser pickle columns values pairs"),
    ("plan", "join sort route native"),
    ("output", "rows views returned fold file_ends packer census pruner outlet"),
    ("input", "rows views router text probe csv json dataset groups join description feeder"),
    ("install", "warm wheels withheld environment bytecode installation pack compiled"),
    ("interpreter", "package attached opened reports flags pool kept file instances"),
    ("saved", "log shelf pack tidy import search ledger library listing loans tests"),
    ("calls", "error journal bytes wire closing group actor sharing lane relay actors"),
    ("task", "delivery limit precautions helper"),
];

#[test]
fn the_modules_for_python_have_no_circle() {
    let (package, used) = (
        root().join("runners/src/python"),
        Regex::new(r"(crate::python|(?:super::)*super)::((?:\w+::)?(?:\{[^}]*|\w+))").unwrap(),
    );
    for (path, text) in sources("runners/src/python") {
        let own = path.strip_prefix(&package).unwrap().with_extension("");
        let own = Vec::from_iter(own.iter().map(|part| part.to_str().unwrap()).filter(|part| *part != "mod"));
        let code =
            text.split("mod tests {").next().unwrap().lines().filter(|line| !line.trim_start().starts_with("//"));
        for found in used.captures_iter(&code.collect::<String>()) {
            let base = if &found[1] == "crate::python" { 0 } else { own.len() - found[1].matches("super").count() };
            let (inner, names) =
                found[2].rsplit_once("::").map_or((None, &found[2]), |(inner, names)| (Some(inner), names));
            for name in names.split(|c: char| !c.is_alphanumeric() && c != '_') {
                let other = Vec::from_iter(own[..base].iter().copied().chain(inner).chain([name]));
                let Some(level) = (0..own.len().min(other.len()).min(2)).find(|n| own[*n] != other[*n]) else {
                    continue;
                };
                let order = PYTHON_MODULES
                    .iter()
                    .find(|(parent, _)| *parent == ["", own[0]][level])
                    .map_or("", |(_, order)| order);
                let place = |module: &str| order.split(' ').position(|own| own == module);
                assert!(
                    place(other[level]) < place(own[level]),
                    "{} uses {}, which lies above it",
                    path.display(),
                    other.join("::")
                );
            }
        }
    }
}

fn imports_point_one_way(folder: &str, layers: &str) {
    let layer = |module: &str| layers.split(' ').position(|layer| layer == module);
    let path_from_root = Regex::new(r"\bcrate::(\{[^}]*|\w+)").unwrap();
    for (path, text) in sources(folder) {
        let own = path.strip_prefix(root().join(folder)).unwrap().iter().next().unwrap().to_str().unwrap();
        let own = layer(own.trim_end_matches(".rs")).unwrap_or_else(|| panic!("add {own} to the layers of {folder}"));
        let code: String = text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect();
        for found in path_from_root.captures_iter(&code) {
            for used in found[1].split(|c: char| !c.is_alphanumeric() && c != '_') {
                assert!(layer(used) <= Some(own), "{} uses `{used}`, which lies above it", path.display());
            }
        }
    }
}

/// The simulator observes masters and workers from outside. If it interpreted commands, it would do their work for
/// them. The model of the paper's cluster contains the real scheduler and passes commands to the real state, but does
/// not interpret them either.
#[test]
fn the_simulator_does_not_interpret_commands() {
    for (path, text) in sources("sim/src") {
        let code = text.split("mod tests {").next().unwrap_or_default();
        let is_model = path.components().any(|part| part.as_os_str() == "paper");
        let banned: &[&str] = if is_model { &[] } else { &["command::Action", "wire::Command", "control::state"] };
        for banned in banned {
            assert!(!code.contains(banned), "{} uses {banned}", path.display());
        }
        for line in code.lines().filter(|line| line.contains("Action::")) {
            assert!(!line.contains("=>") && !line.contains("if let"), "{} interprets commands: {line}", path.display());
        }
    }
}

#[test]
fn the_tests_that_hold_promises_exist() {
    let all = FOLDERS.into_iter().flat_map(sources).chain(files("python/tests", "py"));
    let all: String = all.map(|(_, text)| text).collect();
    let promises = ["sim/PROMISES.md", "sim/EXCEPTIONS.md"].map(|page| fs::read_to_string(root().join(page)).unwrap());
    for name in Regex::new(r"`([a-z]+_\w+)`").unwrap().captures_iter(&promises.concat()) {
        assert!(
            ["fn", "def"].iter().any(|word| all.contains(&format!("{word} {}(", &name[1]))),
            "no test is named {}",
            &name[0]
        );
    }
}

/// Planted bugs are patches in `sim/bugs`, see `sim/README.md`. If a hunk fitted several places, it might be applied to
/// the wrong one.
#[test]
fn each_planted_bug_fits_one_place_of_the_sources() {
    let mut patches = files("sim/bugs", "patch");
    patches.sort();
    // The patches are applied together. Each text starts with a line break, so that a hunk matches only whole lines.
    let mut patched = BTreeMap::new();
    for (path, patch) in patches {
        let name = path.file_stem().unwrap().to_str().unwrap();
        for file in patch.split("\n--- a/").skip(1) {
            let source = file.lines().next().unwrap();
            let read = || format!("\n{}", fs::read_to_string(root().join(source)).unwrap());
            let text = patched.entry(source.to_string()).or_insert_with(read);
            for hunk in file.split("\n@@ ").skip(1) {
                let lines = || hunk.lines().skip(1).take_while(|line| !line.starts_with("diff "));
                let without = |sign: char| -> String {
                    lines()
                        .filter(|line| !line.starts_with(sign))
                        .map(|line| format!("\n{}", line.get(1..).unwrap_or_default()))
                        .collect()
                };
                let (old, new) = (without('+') + "\n", without('-') + "\n");
                let places = text.matches(&old).count();
                assert_eq!(places, 1, "number of places in {source} that this hunk of {name}.patch fits: {hunk}");
                *text = text.replacen(&old, &new, 1);
            }
        }
        let switches: Vec<&str> = patch.split("planted(\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        if name != "switch" {
            assert!(patch.contains("\nInvariants: "), "{name}.patch does not say which invariants find the bug");
            assert!(
                !switches.is_empty() && switches.iter().all(|bug| *bug == name),
                "{name}.patch plants {switches:?}"
            );
        }
    }
}

/// Without credentials a store asks the cloud's metadata address.
#[test]
fn tests_open_no_bucket_without_credentials() {
    for folder in ["tests", "cluster/tests", "k8s/tests", "raft/tests"] {
        for (path, text) in sources(folder).into_iter().filter(|(path, _)| !path.ends_with("tidy.rs")) {
            for open in text.split("Objects::open(").skip(1) {
                let call = open.split(';').next().unwrap_or_default();
                assert!(call.contains("variables"), "{} opens a store without explicit credentials", path.display());
            }
            // The tests in `stores` pass the variables of their emulators.
            let has_servers = path.components().any(|part| part.as_os_str() == "stores");
            let names = ["s3", "az", "gs"].iter().any(|scheme| text.contains(&format!("{scheme}://")));
            assert!(has_servers || !names, "{} contains the URL of a bucket", path.display());
            // Other tests start programs with dummy credentials.
            let starts = text.contains("Command::new(program") || text.contains("Command::new(&self.command");
            let starts = starts && path.starts_with(root().join("tests"));
            assert!(
                !starts || text.contains(".envs(NO_BUCKETS)"),
                "{} starts programs without NO_BUCKETS",
                path.display()
            );
        }
    }
}

#[test]
fn engine_and_cluster_read_no_clock_and_use_rayon_in_one_file() {
    for (path, text) in sources("engine/src").into_iter().chain(sources("cluster/src")) {
        // Only tests may read a clock.
        let text = text.split("mod tests {").next().unwrap_or_default();
        for banned in ["Instant::now", "SystemTime::now", "println!", "eprintln!"] {
            assert!(!text.contains(banned), "{} uses {banned}", path.display());
        }
        assert!(
            !text.contains("rayon::") || path.ends_with("exec.rs"),
            "{} uses rayon; only exec.rs may",
            path.display()
        );
    }
}

#[test]
fn the_client_neither_prints_nor_uses_the_command_line() {
    for (path, text) in sources("src/client") {
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let banned = ["cli::", "print!", "println!", "stdin", "stdout", "stderr"];
            assert!(!banned.iter().any(|word| line.contains(word)), "{}: {line}", path.display());
        }
    }
}

/// The same commands must always give the same state.
#[test]
fn the_control_plane_and_the_dispatcher_are_pure() {
    for (path, text) in sources("cluster/src/control").into_iter().chain(sources("dispatch/src")) {
        for banned in
            ["HashMap", "HashSet", "Instant", "SystemTime", "std::fs", "std::thread", " rand::", "unwrap()", "async "]
        {
            assert!(!text.contains(banned), "{} uses {banned}", path.display());
        }
    }
}

/// Code that the simulator runs may use clocks, threads, files and randomness only through the crate's traits.
#[test]
fn raft_uses_outside_apis_only_through_traits() {
    let outside = ["disk/folder.rs", "disk/generation.rs", "disk/worker.rs", "disk/sled_kv.rs", "verify.rs"];
    for (path, text) in sources("raft/src") {
        for banned in ["Instant::now", "SystemTime", "rand::rng", "tokio::", "HashMap<", "HashSet<"] {
            let excused = banned == "HashMap<" && path.ends_with("disk/folder.rs");
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            assert!(
                !code.contains(banned) || path.ends_with("log/tests/mod.rs") || excused,
                "{}: {banned}",
                path.display()
            );
        }
        for banned in ["std::fs", "std::thread", "std::process", "sled::"] {
            let allowed = outside.iter().any(|file| path.ends_with(file));
            assert!(!text.contains(banned) || allowed, "{}: {banned}", path.display());
        }
    }
}

/// No public interface names openraft, except for the runtime trait.
#[test]
fn openraft_types_stay_private() {
    for (path, text) in sources("raft/src") {
        for line in text.lines().map(str::trim_start).filter(|line| line.starts_with("pub ")) {
            let inside = line.contains("openraft::") || line.contains("Types<");
            assert!(!inside, "{}: {line}", path.display());
        }
    }
}

/// The names of a package and all its direct and indirect dependencies.
fn dependencies(package: &str) -> Vec<String> {
    let cargo = std::env::var("CARGO").unwrap_or("cargo".into());
    let mut command = Command::new(cargo);
    command.args(["tree", "--locked", "--offline", "-e", "normal", "--prefix", "none", "-p", package]);
    let tree = command.current_dir(root()).output().unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let name = |line: &str| line.split(' ').next().unwrap_or_default().to_string();
    String::from_utf8(tree.stdout).unwrap().lines().map(name).collect()
}

/// An app for one machine, and the crates below it, must not depend on crates for networking, consensus
/// or cryptography.
#[test]
fn dependencies_point_one_way() {
    let one_machine =
        ["openraft", "prost", "tonic", "tokio", "futures-util", "sled", "ring", "argon2", "gristmill-cluster"];
    let absences: [(&str, &str, &[&str]); 7] = [
        ("wordfreq", "gristmill", &one_machine),
        ("gristmill-engine", "rayon", &one_machine),
        ("gristmill-runners", "gristmill-engine", &one_machine),
        ("gristmill-cluster", "openraft", &["tonic", "axum", "hyper", "sled", "kube", "tokio", "gristmill-server"]),
        ("gristmill-server", "tonic", &["clap_complete", "rustyline", "gristmill-runners", "gristmill"]),
        ("gristmill-raft", "openraft", &["tonic", "axum", "sled", "kube", "gristmill-engine", "gristmill"]),
        ("gristmill-proto", "prost", &["tonic", "gristmill-engine", "gristmill-raft"]),
    ];
    for (package, has, absent) in absences {
        let packages = dependencies(package);
        assert!(packages.iter().any(|p| p == has), "{package} does not depend on {has}: {packages:?}");
        for name in absent {
            assert!(!packages.iter().any(|p| p == name), "{package} depends on {name}");
        }
    }
}

/// Failpoints kill nodes on purpose, so only test builds contain them.
#[test]
fn releases_contain_no_failpoints() {
    let features = |kinds: &str| {
        let cargo = std::env::var("CARGO").unwrap_or("cargo".into());
        let mut command = Command::new(cargo);
        command.args([
            "tree",
            "--locked",
            "--offline",
            "-p",
            "gristmill",
            "-e",
            kinds,
            "-f",
            "{p} {f}",
            "--depth",
            "0",
        ]);
        let tree = command.current_dir(root()).output().unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        String::from_utf8(tree.stdout).unwrap()
    };
    let (released, tested) = (features("normal"), features("normal,dev"));
    assert!(released.contains("cluster") && !released.contains("failpoints"), "{released}");
    assert!(tested.contains("failpoints"), "{tested}");
}
