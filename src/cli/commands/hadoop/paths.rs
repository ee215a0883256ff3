//! Maps HDFS paths to local paths. One local folder is the root of HDFS, and no path can escape it.
//!
//! A path is absolute, relative to the user's home folder in HDFS, or a URL. `file:` URLs refer to the local file
//! system.

use std::path::{Path, PathBuf};
use std::{env, fs};

use gristmill_engine::file_system::private;

use super::{glob, owners};
use crate::cli::output::Failure;

/// Environment variable with the local folder that is the root of HDFS.
pub(super) const VARIABLE: &str = "GRISTMILL_HDFS";

/// Characters that the root folder's path must not contain. The path becomes part of job flags, in which these
/// characters have a special meaning.
const SPECIAL: &str = ",#*?[{\\";

/// Folder that is created in every HDFS, in addition to the user's home folder.
const TMP: &str = "tmp";

/// An emulated HDFS in a local folder.
pub(super) struct Hdfs {
    root: String,
    /// Path components of the user's home folder, from the root.
    home: Vec<String>,
}

/// A file or folder, which need not exist.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The path for messages and listings: a URL, absolute or relative, as the user wrote it.
    pub(super) shown: String,
    /// The path on this machine.
    pub(super) path: PathBuf,
    /// The folder that the path cannot escape: the root of HDFS, or `/` for a local path.
    root: PathBuf,
}

/// A path that the user wrote, split into its parts.
struct Parsed<'t> {
    /// The URL up to the path, such as `hdfs://host`; empty if the text is not a URL.
    prefix: &'t str,
    root: PathBuf,
    /// The names of the folders below the root.
    names: Vec<String>,
    is_relative: bool,
}

impl Hdfs {
    /// Locates the root folder. Creates it, the user's home folder and `/tmp` if they are missing.
    pub(super) fn open() -> Result<Self, Failure> {
        let hdfs = Self::new(&folder()?, &user())?;
        for names in [&hdfs.home, &vec![TMP.to_string()]] {
            // Ignore the error if the root exists but is read-only, so that commands that only read still work.
            let root = Path::new(&hdfs.root);
            let created = fs::create_dir_all(below(root, names));
            if let Err(source) = created
                && !root.is_dir()
            {
                return Err(Failure::File { action: "create", path: hdfs.root.into(), source });
            }
        }
        Ok(hdfs)
    }

    fn new(root: &Path, user: &str) -> Result<Self, Failure> {
        let root = std::path::absolute(root).map_err(|e| Failure::System("find the current folder", e))?;
        match root.to_str().filter(|path| !path.contains(|c| SPECIAL.contains(c))) {
            Some(path) => Ok(Self { root: path.into(), home: resolved(&["user".into()], user) }),
            None => Err(Failure::Usage(format!(
                "{} cannot stand for HDFS, because its path has one of the characters {SPECIAL} or is not UTF-8; \
                 set {VARIABLE} to another folder",
                root.display()
            ))),
        }
    }

    /// The local folder that is the root of HDFS.
    pub(super) fn root(&self) -> &str {
        &self.root
    }

    /// The place that a path or URL names. Patterns are not expanded.
    pub(super) fn place(&self, text: &str) -> Result<Place, String> {
        let Parsed { root, names, .. } = self.parse(text)?;
        Ok(Place { shown: text.into(), path: below(&root, &names), root })
    }

    /// The URL of a path of this machine.
    pub(super) fn url(&self, path: &Path) -> String {
        match path.strip_prefix(&self.root) {
            Ok(path) => format!("hdfs:///{}", path.display()),
            Err(_) => format!("file://{}", path.display()),
        }
    }

    /// Resolves an argument as a local path, unless it is a URL.
    pub(super) fn local(&self, text: &str) -> Result<Place, String> {
        let (scheme, _, _) = url(text);
        match scheme {
            "" => Ok(Place { shown: text.into(), path: text.into(), root: "/".into() }),
            _ => self.place(text),
        }
    }

    /// Expands a path or pattern to places, in order. A plain path gives one place, which need not exist. A pattern
    /// that matches nothing gives an empty list.
    pub(super) fn expand(&self, text: &str) -> Result<Vec<Place>, String> {
        let parsed = self.parse(text)?;
        let Some(found) = glob::matches(&parsed.root, &parsed.names)? else {
            let place = self.place(text)?;
            let shown = if place.exists() { self.shown(&parsed, &parsed.names) } else { place.shown };
            return Ok(vec![Place { shown, ..place }]);
        };
        let place = |names: &Vec<String>| Place {
            shown: self.shown(&parsed, names),
            path: below(&parsed.root, names),
            root: parsed.root.clone(),
        };
        Ok(found.iter().map(place).collect())
    }

    fn parse<'t>(&self, text: &'t str) -> Result<Parsed<'t>, String> {
        if text.is_empty() {
            return Err("Can not create a Path from an empty string".into());
        }

        let (scheme, prefix, path) = url(text);
        let root = match scheme.to_ascii_lowercase().as_str() {
            "" | "hdfs" | "viewfs" | "webhdfs" => self.root.clone().into(),
            // Reject `file://tmp/a`, in which `tmp` would be parsed as a host and the path would be only `/a`.
            "file" if !prefix.ends_with([':', '/']) => return Err(format!("Wrong FS: {text}, expected: file:///")),
            "file" => "/".into(),
            _ => return Err(format!("No FileSystem for scheme \"{scheme}\"; use paths of HDFS, or file:///PATH")),
        };

        let is_relative = scheme.is_empty() && !path.starts_with('/');
        let names = resolved(if is_relative { &self.home } else { &[] }, path);
        Ok(Parsed { prefix, root, names, is_relative })
    }

    /// Formats the path `names` in the same style as `parsed`: as a URL, absolute or relative.
    fn shown(&self, parsed: &Parsed<'_>, names: &[String]) -> String {
        if !parsed.is_relative {
            return format!("{}/{}", parsed.prefix, names.join("/"));
        }
        let shared = names.iter().zip(&self.home).take_while(|(name, home)| name == home).count();
        let up = self.home[shared..].iter().map(|_| "..");
        let down = names[shared..].iter().map(String::as_str);
        let path = up.chain(down).collect::<Vec<_>>().join("/");
        if path.is_empty() { ".".into() } else { path }
    }
}

impl Place {
    /// The place of a file in this folder.
    pub(super) fn child(&self, name: &std::ffi::OsStr) -> Self {
        let name_shown = name.to_string_lossy();
        let shown = match self.shown.as_str() {
            "." => name_shown.into_owned(),
            folder if folder.ends_with('/') => format!("{folder}{name_shown}"),
            folder => format!("{folder}/{name_shown}"),
        };
        Self { shown, path: self.path.join(name), root: self.root.clone() }
    }

    /// Whether a file, folder or symlink exists at this place. A broken symlink exists too.
    pub(super) fn exists(&self) -> bool {
        self.path.symlink_metadata().is_ok()
    }

    /// Checks that the place can be created, replaced or deleted: it is not the root, and no symbolic link on the way
    /// leads out of HDFS.
    pub(super) fn check_replaceable(&self) -> Result<(), String> {
        if self.path == self.root {
            return Err(format!("`{}': the root folder cannot be changed", self.shown));
        }

        let real = |folder: &Path| folder.canonicalize().ok();
        let folder = self.path.ancestors().skip(1).find_map(real);
        if let Some(root) = real(&self.root)
            && let Some(folder) = folder
            && !folder.starts_with(&root)
        {
            return Err(format!("`{}': a symbolic link leads out of the folder for HDFS", self.shown));
        }
        Ok(())
    }

    /// Like `check_replaceable`, but for writing into a file. In HDFS, the file itself must not be a link either.
    pub(super) fn check_writable(&self) -> Result<(), String> {
        if self.path.is_symlink() && self.root != Path::new("/") {
            return Err(format!("`{}': Is a symbolic link", self.shown));
        }
        self.check_replaceable()
    }
}

/// Splits a URL into its scheme, everything before its path, and its path. Any other text is only a path.
fn url(text: &str) -> (&str, &str, &str) {
    let colon = text.find([':', '/']).filter(|index| *index > 0 && text[*index..].starts_with(":/"));
    let Some(colon) = colon else { return ("", "", text) };
    let rest = &text[colon + 1..];
    let path = match rest.strip_prefix("//") {
        Some(host_and_path) => host_and_path.trim_start_matches(|c| c != '/'),
        None => rest,
    };
    let prefix = &text[..text.len() - path.len()];
    (&text[..colon], prefix, path)
}

/// Resolves `path` relative to `base`, and returns its components from the root. `..` stops at the root.
fn resolved(base: &[String], path: &str) -> Vec<String> {
    let mut names = base.to_vec();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop();
            }
            name => names.push(name.into()),
        }
    }
    names
}

fn below(root: &Path, names: &[String]) -> PathBuf {
    names.iter().fold(root.to_path_buf(), |path, name| path.join(name))
}

fn variable(name: &str) -> Option<std::ffi::OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

fn folder() -> Result<PathBuf, Failure> {
    if let Some(folder) = variable(VARIABLE) {
        return Ok(folder.into());
    }

    let data = if let Some(data) = variable("XDG_DATA_HOME") {
        PathBuf::from(data)
    } else if let Some(home) = variable("HOME") {
        PathBuf::from(home).join(".local/share")
    } else {
        return Err(Failure::Usage(format!("cannot locate the folder that stands for HDFS; set {VARIABLE}")));
    };

    // The user has not named this folder, so it is private. `Hdfs::open` reports a folder that cannot be created.
    let folder = data.join("gristmill/hdfs");
    let _ = private::create_folder(&folder);
    Ok(folder)
}

/// The user's name. Relative paths start in this user's home folder.
fn user() -> String {
    let named = ["HADOOP_USER_NAME", "USER", "LOGNAME"].into_iter().find_map(variable);
    let named = named.and_then(|name| name.into_string().ok());
    named.unwrap_or_else(|| owners::user(rustix::process::getuid().as_raw()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    impl Hdfs {
        /// An HDFS rooted at `/data`, for the user `ann`.
        pub(in super::super) fn for_tests() -> Self {
            Self::new(Path::new("/data"), "ann").unwrap()
        }
    }

    fn hdfs() -> Hdfs {
        Hdfs::for_tests()
    }

    #[test]
    fn paths_are_below_the_folder_for_hdfs() {
        for (text, path) in [
            ("a", "/data/user/ann/a"),
            (".", "/data/user/ann"),
            ("../bob/b", "/data/user/bob/b"),
            ("/a//b/./c/", "/data/a/b/c"),
            ("/", "/data"),
            ("/../../etc", "/data/etc"),
            ("hdfs://node:9000/a", "/data/a"),
            ("hdfs:///a", "/data/a"),
            ("hdfs:/a", "/data/a"),
            ("hdfs://node", "/data"),
            ("HDFS://node/../a", "/data/a"),
            ("file:///etc/hosts", "/etc/hosts"),
            ("file:/etc/hosts", "/etc/hosts"),
            ("a:b", "/data/user/ann/a:b"),
            ("a/b:/c", "/data/user/ann/a/b:/c"),
        ] {
            assert_eq!(hdfs().place(text).unwrap().path, Path::new(path), "{text}");
        }
        assert_eq!(
            hdfs().place("ftp://host/a").unwrap_err(),
            "No FileSystem for scheme \"ftp\"; use paths of HDFS, or file:///PATH"
        );
        assert!(hdfs().place("").is_err());
        assert_eq!(hdfs().place("file://tmp/a").unwrap_err(), "Wrong FS: file://tmp/a, expected: file:///");
        assert_eq!(hdfs().url(Path::new("/data/a/b")), "hdfs:///a/b");
        assert_eq!(hdfs().url(Path::new("/dat/a")), "file:///dat/a");
    }

    #[test]
    fn local_arguments_stay_local() {
        assert_eq!(hdfs().local("../a").unwrap().path, Path::new("../a"));
        assert_eq!(hdfs().local("hdfs:///a").unwrap().path, Path::new("/data/a"));
    }

    #[test]
    fn found_paths_are_shown_as_the_user_writes_them() {
        let hdfs = hdfs();
        let shown = |text: &str| hdfs.shown(&hdfs.parse(text).unwrap(), &hdfs.parse(text).unwrap().names);
        for (text, want) in [
            ("a/", "a"),
            (".", "."),
            ("..", ".."),
            ("/user/ann/a", "/user/ann/a"),
            ("../bob", "../bob"),
            ("hdfs://node/a/", "hdfs://node/a"),
            ("hdfs:///a", "hdfs:///a"),
            ("/", "/"),
        ] {
            assert_eq!(shown(text), want, "{text}");
        }
    }

    #[test]
    fn folders_whose_names_would_change_flags_are_refused() {
        for path in ["/a,b", "/a#b", "/a*", "/{a"] {
            assert!(matches!(Hdfs::new(Path::new(path), "ann"), Err(Failure::Usage(_))), "{path}");
        }
    }

    #[test]
    fn the_root_and_places_behind_links_cannot_be_changed() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("hdfs");
        fs::create_dir_all(root.join("in")).unwrap();
        std::os::unix::fs::symlink(folder.path(), root.join("out")).unwrap();
        let hdfs = Hdfs::new(&root, "ann").unwrap();
        let check_replaceable = |path: &str| hdfs.place(path).unwrap().check_replaceable().is_ok();
        assert!(check_replaceable("/in/new/a") && check_replaceable("/out"));
        for path in ["/", "..//../..", "/out/a", "/out/new/a"] {
            assert!(!check_replaceable(path), "{path}");
        }
        assert!(
            hdfs.place("/in/a").unwrap().check_writable().is_ok()
                && hdfs.place("/out").unwrap().check_writable().is_err()
        );
    }

    proptest! {
        #[test]
        fn no_path_leaves_the_root(
            user in "[a./]{0,8}",
            parts in prop::collection::vec("\\.|\\.\\.|/|//|hdfs:|viewfs://h|[a:. ]{1,3}", 1..12),
        ) {
            let (hdfs, text) = (Hdfs::new(Path::new("/data"), &user).unwrap(), parts.concat());
            for place in hdfs.place(&text).into_iter().chain(hdfs.expand(&text).unwrap_or_default()) {
                let has_parent = place.path.components().any(|part| part == std::path::Component::ParentDir);
                prop_assert!(place.path.starts_with("/data") && !has_parent, "{text}: {place:?}");
            }
        }
    }
}
