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
pub(crate) const OF_DRIVERS: &[&str] = &[SHARED_MEMORY, "/sys/bus/pci", "/sys/class", "/sys/devices", "/sys/module"];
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
const ETC_OF: &[&str] = &["R", "java", "perl", "php", "python"];

/// Siblings of an interpreter's `bin` folder that the interpreter may need.
const BESIDE: &[&str] = &["conf", "etc", "include", "lib", "lib64", "libexec", "pyvenv.cfg", "release", "ssl"];
/// Another sibling of `bin`. It is excluded below the home folder, where `share` holds the user's data.
const SHARE: &str = "share";

/// Files in these folders stay unreadable even if the command names them.
const NEVER: &[&str] = &["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/var"];

/// Variables that name folders of libraries.
const LIBRARIES: &[&str] = &[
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
pub(crate) fn of_etc() -> Vec<PathBuf> {
    let etc = Path::new("/etc");
    let mut paths: Vec<PathBuf> = ETC.iter().map(|name| etc.join(name)).collect();
    let entries = std::fs::read_dir(etc).into_iter().flatten().flatten();
    let is_version = |rest: &str| rest.bytes().all(|b| b.is_ascii_digit() || b == b'.' || b == b'-');
    let is_interpreter = |name: &OsStr| {
        name.to_str().is_some_and(|name| ETC_OF.iter().any(|stem| name.strip_prefix(stem).is_some_and(is_version)))
    };
    paths.extend(entries.filter(|entry| is_interpreter(&entry.file_name())).map(|entry| entry.path()));
    paths
}

/// The paths that a command needs to read, besides the system's files. These are the files that it names by absolute
/// path, the folders in `PATH` with their sibling library folders, and the folders in the variables of `LIBRARIES`.
/// `HOME` and its ancestors are never included.
pub(crate) fn needed(words: &[String], variable: impl Fn(&str) -> Option<String>) -> Vec<PathBuf> {
    let home = variable("HOME").map(PathBuf::from).and_then(|home| home.canonicalize().ok());
    let mut paths: Vec<PathBuf> = Vec::new();
    for word in words.iter().filter(|word| word.starts_with('/')) {
        let path = Path::new(word);
        if path.is_file() && !NEVER.iter().any(|folder| path.starts_with(folder)) {
            paths.push(path.into());
            // The file may be a program, whose libraries are in sibling folders such as `../lib`.
            paths.extend(path.parent().into_iter().flat_map(beside));
        }
    }

    // The program in `PATH` may be a symlink. Its libraries are then near the link's target.
    if let Some(program) = words.first().filter(|word| !word.contains('/')) {
        let search_path = variable("PATH").unwrap_or_default();
        let found = std::env::split_paths(&search_path).map(|folder| folder.join(program)).find(|path| path.is_file());
        if let Some(real) = found.and_then(|path| path.canonicalize().ok()) {
            paths.extend(real.parent().into_iter().flat_map(beside));
            paths.push(real);
        }
    }

    for folder in std::env::split_paths(&variable("PATH").unwrap_or_default()).filter(|folder| folder.is_absolute()) {
        paths.extend(beside(&folder));
        paths.push(folder);
    }

    let folders = LIBRARIES.iter().filter_map(|name| variable(name));
    paths.extend(
        folders.flat_map(|value| std::env::split_paths(&value).collect::<Vec<_>>()).filter(|p| p.is_absolute()),
    );

    // Resolve links, as the checks below compare real paths.
    let mut resolved: Vec<PathBuf> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    let is_excluded = |path: &PathBuf| {
        let of_home = |home: &PathBuf| {
            let settings = ["conf", "etc", "release", "ssl"].iter().any(|name| *path == home.join(name));
            home.starts_with(path) || settings || (path.starts_with(home) && path.ends_with(SHARE))
        };
        path == Path::new("/") || home.as_ref().is_some_and(of_home)
    };

    resolved.retain(|path| !is_excluded(path));
    resolved.sort();
    resolved.dedup();
    resolved
}

/// The library folders that belong to a folder of programs, such as `lib` for `bin`.
fn beside(folder: &Path) -> Vec<PathBuf> {
    // Top-level folders such as `/bin` are already covered by `SYSTEM` and `ETC`.
    let Some(parent) = folder.parent().filter(|parent| parent.parent().is_some()) else { return Vec::new() };
    match folder.file_name().and_then(OsStr::to_str) {
        Some("bin" | "sbin") => {
            let mut paths: Vec<PathBuf> = BESIDE.iter().chain([&SHARE]).map(|name| parent.join(name)).collect();
            // The programs of a virtual environment are links into another installation, whose libraries they use.
            let programs = ["python3", "python"].iter().filter_map(|name| folder.join(name).canonicalize().ok());
            let real = programs.filter_map(|program| program.parent().map(Path::to_path_buf));
            for real in real.filter(|real| real != folder && real.file_name() == Some(OsStr::new("bin"))) {
                paths.extend(real.parent().into_iter().flat_map(|prefix| BESIDE.iter().map(|name| prefix.join(name))));
                paths.push(real);
            }
            paths
        }
        // The shims of pyenv, rbenv and asdf run programs that are installed elsewhere below the parent of `shims`.
        Some("shims") => vec![parent.into()],
        _ => Vec::new(),
    }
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
            "home/share",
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
        let expected = ["home/.env", "home/.env/shims", "home/bin", "libs", "other/map.py", "tool/bin", "tool/lib"];
        let all: Vec<&PathBuf> = all.iter().filter(|path| path.starts_with(&root)).collect();
        assert_eq!(all, expected.map(|path| root.join(path)).iter().collect::<Vec<_>>());
        assert!(
            !needed(&words, variable).iter().any(|path| path.starts_with("/etc")),
            "folders beside /bin are not readable"
        );
    }
}
