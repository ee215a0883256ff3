//! Paths that programs must read although they are not part of a job: interpreters, libraries, and a few files of
//! `/etc`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Readable by all code. `/proc` is safe to include: it reveals little about processes that the code is not allowed to
/// ptrace.
pub(crate) const SYSTEM: &[&str] = &[
    "/bin",
    "/gnu/store",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/nix/store",
    "/opt",
    "/proc",
    "/run/current-system/sw",
    "/sbin",
    "/sys/devices/system/cpu",
    "/sys/devices/system/node",
    "/sys/fs/cgroup",
    "/sys/kernel/mm/transparent_hugepage",
    "/usr",
];

/// Readable for code that is granted devices. Drivers and onnxruntime look for GPUs there.
pub(crate) const DRIVER_PATHS: &[&str] = &[SHARED_MEMORY, "/sys/bus/pci", "/sys/class", "/sys/devices", "/sys/module"];
/// Writable for code that is granted devices. CUDA, NCCL and the loaders of PyTorch share memory there.
pub(crate) const SHARED_MEMORY: &str = "/dev/shm";

/// Standard devices that all code may use.
pub(crate) const DEVICES: &[&str] = &["/dev/full", "/dev/null", "/dev/random", "/dev/urandom", "/dev/zero"];

/// Files and folders of `/etc` that hold no secrets, and that all code may read.
const ETC: &[&str] = &[
    "alternatives",
    "ca-certificates",
    "crypto-policies",
    "default/locale",
    "fonts",
    "gai.conf",
    "group",
    "host.conf",
    "hosts",
    "ld.so.cache",
    "ld.so.conf",
    "ld.so.conf.d",
    "ld.so.preload",
    "locale.alias",
    "locale.conf",
    "localtime",
    "magic",
    "mime.types",
    "nsswitch.conf",
    "os-release",
    "passwd",
    "pki/ca-trust/extracted",
    "pki/tls/certs",
    "pki/tls/openssl.cnf",
    "protocols",
    "resolv.conf",
    "services",
    "ssl/certs",
    "ssl/openssl.cnf",
    "timezone",
];
/// Names of interpreters' folders in `/etc`, which may have a version appended.
const ETC_INTERPRETERS: &[&str] = &["R", "java", "perl", "php", "python"];

/// Siblings of an interpreter's `bin` folder that the interpreter may need. Conda's Python has its own time zones.
const BIN_SIBLINGS: &[&str] =
    &["conf", "etc", "include", "lib", "lib64", "libexec", "pyvenv.cfg", "release", "share/zoneinfo", "ssl"];
/// Another sibling of `bin`. It is excluded below the home folder, where `share` holds the user's data.
const SHARE: &str = "share";

/// Files in these folders stay unreadable even if the command names them.
const FORBIDDEN_FOLDERS: &[&str] = &["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/var"];

/// Variables that name folders of libraries.
const LIBRARY_VARIABLES: &[&str] = &[
    "CLASSPATH",
    "GEM_PATH",
    "JAVA_HOME",
    "LD_LIBRARY_PATH",
    "NODE_PATH",
    "PERL5LIB",
    "PYTHONHOME",
    "PYTHONPATH",
    "R_LIBS",
    "RUBYLIB",
];

/// Readable paths in `/etc`.
pub(crate) fn readable_in_etc() -> Vec<PathBuf> {
    let etc = Path::new("/etc");
    let mut paths: Vec<PathBuf> = ETC.iter().map(|name| etc.join(name)).collect();
    let Ok(entries) = std::fs::read_dir(etc) else { return paths };
    for entry in entries.flatten() {
        if is_interpreter_folder(&entry.file_name()) {
            paths.push(entry.path());
        }
    }
    paths
}

fn is_interpreter_folder(name: &OsStr) -> bool {
    let Some(name) = name.to_str() else { return false };
    let is_version = |suffix: &str| suffix.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'));
    ETC_INTERPRETERS.iter().filter_map(|stem| name.strip_prefix(stem)).any(is_version)
}

/// The paths that a command needs to read, besides the system's files. These are the files that it names by absolute
/// path, the folders in `PATH` with their sibling library folders, and the folders in the variables of
/// `LIBRARY_VARIABLES`. `HOME` and its ancestors are never included.
pub(crate) fn needed(words: &[String], variable: impl Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let home = variable("HOME").map(PathBuf::from).and_then(|home| home.canonicalize().ok());
    let mut paths: Vec<PathBuf> = Vec::new();
    for word in words.iter().filter(|word| word.starts_with('/')) {
        let path = Path::new(word);
        let is_forbidden = FORBIDDEN_FOLDERS.iter().any(|folder| path.starts_with(folder));
        if path.is_file() && !is_forbidden {
            paths.push(path.into());
            // The file may be a program, whose libraries are in sibling folders such as `../lib`.
            if let Some(folder) = path.parent() {
                paths.extend(library_folders(folder));
            }
        }
    }

    // The program in `PATH` may be a symlink. Its libraries are then near the link's target.
    if let Some(program) = words.first()
        && !program.contains('/')
    {
        let search_path = variable("PATH").unwrap_or_default();
        if let Some(real_program) = find_program(program, &search_path) {
            if let Some(folder) = real_program.parent() {
                paths.extend(library_folders(folder));
            }
            paths.push(real_program);
        }
    }

    let search_path = variable("PATH").unwrap_or_default();
    for folder in absolute_entries(&search_path) {
        paths.extend(library_folders(&folder));
        paths.push(folder);
    }

    for name in LIBRARY_VARIABLES {
        if let Some(library_path) = variable(name) {
            paths.extend(absolute_entries(&library_path));
        }
    }

    // Resolve links, as the checks below compare real paths.
    let mut resolved: Vec<PathBuf> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    resolved.retain(|path| path != Path::new("/"));
    if let Some(home) = &home {
        resolved.retain(|path| !exposes_home(path, home));
    }
    resolved.sort();
    resolved.dedup();
    resolved
}

/// The real paths of the folders that this process's variables of `LIBRARY_VARIABLES` make readable.
pub(super) fn inherited_libraries() -> Vec<PathBuf> {
    needed(&[], |name| if name == "PATH" { None } else { std::env::var(name).ok() })
}

/// The real path of the first file named `program` in the folders of `search_path`.
fn find_program(program: &str, search_path: &str) -> Option<PathBuf> {
    let mut candidates = std::env::split_paths(search_path).map(|folder| folder.join(program));
    let found = candidates.find(|path| path.is_file())?;
    found.canonicalize().ok()
}

fn absolute_entries(search_path: &str) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(search_path).filter(|entry| entry.is_absolute())
}

/// Whether reading `path` would reveal the user's own data or settings.
fn exposes_home(path: &Path, home: &Path) -> bool {
    let contains_home = home.starts_with(path);
    let holds_settings = ["conf", "etc", "release", "ssl"].iter().any(|name| path == home.join(name));
    let holds_data = path.starts_with(home) && path.ends_with(SHARE);
    contains_home || holds_settings || holds_data
}

/// The library folders that belong to a folder of programs, such as `lib` for `bin`.
fn library_folders(folder: &Path) -> Vec<PathBuf> {
    let Some(parent) = folder.parent() else { return Vec::new() };
    // Top-level folders such as `/bin` are already covered by `SYSTEM` and `ETC`.
    let is_top_level = parent.parent().is_none();
    if is_top_level {
        return Vec::new();
    }

    match folder.file_name().and_then(OsStr::to_str) {
        Some("bin" | "sbin") => {
            let mut paths: Vec<PathBuf> = BIN_SIBLINGS.iter().map(|name| parent.join(name)).collect();
            paths.push(parent.join(SHARE));
            paths.extend(base_installations(folder));
            paths
        }
        // The shims of pyenv, rbenv and asdf run programs that are installed elsewhere below the parent of `shims`.
        Some("shims") => vec![parent.into()],
        _ => Vec::new(),
    }
}

/// The folders of the installations that the Python programs in `bin` link to. The programs of a virtual environment
/// are links into another installation, whose libraries they use.
fn base_installations(bin: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for name in ["python3", "python"] {
        let Ok(real_program) = bin.join(name).canonicalize() else { continue };
        let Some(real_bin) = real_program.parent() else { continue };
        if real_bin == bin || real_bin.file_name() != Some(OsStr::new("bin")) {
            continue;
        }

        if let Some(prefix) = real_bin.parent() {
            paths.extend(BIN_SIBLINGS.iter().map(|sibling| prefix.join(sibling)));
        }
        paths.push(real_bin.to_path_buf());
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_may_read_the_files_it_names_and_its_interpreter() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        for folder in [
            "home/bin",
            "home/.env/shims",
            "home/.env/versions",
            "home/etc",
            "home/share/zoneinfo",
            "tool/bin",
            "tool/lib",
            "other",
            "libs",
        ] {
            std::fs::create_dir_all(root.join(folder)).unwrap();
        }
        std::fs::write(root.join("other/map.py"), "").unwrap();
        let at = |path: &str| root.join(path).to_string_lossy().into_owned();
        let variable = |name: &str| match name {
            "HOME" => Some(at("home")),
            "PATH" => Some(format!("/bin:{}:{}:{}:bin", at("home/bin"), at("home/.env/shims"), at("tool/bin"))),
            "PYTHONPATH" => Some(format!("{}:{}", at("libs"), at("home"))),
            _ => None,
        };
        let words = ["python3".to_string(), at("other/map.py"), at("home"), "relative/../../x".into()];
        let all = needed(&words, variable);
        let expected = [
            "home/.env",
            "home/.env/shims",
            "home/bin",
            "home/share/zoneinfo",
            "libs",
            "other/map.py",
            "tool/bin",
            "tool/lib",
        ];
        let all: Vec<&PathBuf> = all.iter().filter(|path| path.starts_with(&root)).collect();
        assert_eq!(all, expected.map(|path| root.join(path)).iter().collect::<Vec<_>>());
        assert!(
            !needed(&words, variable).iter().any(|path| path.starts_with("/etc")),
            "folders beside /bin are not readable"
        );
    }
}
