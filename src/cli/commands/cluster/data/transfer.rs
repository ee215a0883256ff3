//! Copies files from this machine to the store, and back. Each file is transferred atomically, and its checksum is
//! verified.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use gristmill_cluster::store::Name;
use gristmill_engine::error::Error;
use gristmill_engine::file_system::{Access, create_with};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_proto::v1 as api;
use indicatif::{ProgressBar, ProgressStyle};

use super::{list, no_match, values};
use crate::cli::client::{Client, block_on, finish};
use crate::cli::output::{Failure, say, stdout};
use crate::client::Download;
use gristmill_engine::sizes::{Size, counted};

/// A progress bar for transferred bytes, shown only on a terminal. Without a total it has no estimate of the time left.
pub(super) fn bar(total: Option<u64>) -> ProgressBar {
    let bar = ProgressBar::no_length();
    let (template, length) = match total {
        Some(total) => ("{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left", total),
        None => ("{bytes}, {bytes_per_sec}", 0),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }

    bar.set_length(length);
    bar
}

/// A file to upload.
pub(in crate::cli::commands::cluster) struct Source {
    /// The local path, or `None` for standard input.
    pub(in crate::cli::commands::cluster) path: Option<PathBuf>,
    pub(in crate::cli::commands::cluster) name: String,
    bytes: u64,
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |source| Failure::File { action, path: path.into(), source }
}

/// The last part of a path.
fn last_component(path: &Path) -> Result<String, Failure> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    name.ok_or_else(|| {
        Failure::Usage(format!(
            "{} does not end in a file name; copy it alone, and end DEST with a name",
            path.display()
        ))
    })
}

/// Collects all files below a folder. Their names in the store begin with `name`.
pub(in crate::cli::commands::cluster) fn walk(
    folder: &Path,
    name: &str,
    found: &mut Vec<Source>,
) -> Result<(), Failure> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries.map_err(file_error("list", folder))?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let Ok(file_name) = entry.file_name().into_string() else {
            return Err(Failure::Usage(format!("the name of {} is not valid UTF-8; rename it", path.display())));
        };
        let name = if name.is_empty() { file_name } else { format!("{name}/{file_name}") };

        // Links to folders are skipped, because they may form cycles. Links to files are followed.
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(&path, &name, found)?;
            continue;
        }

        let meta = fs::metadata(&path).map_err(file_error("look up", &path))?;
        if meta.is_file() {
            found.push(Source { path: Some(path), name, bytes: meta.len() });
        }
    }
    Ok(())
}

fn upload_sources(paths: &[String], dest: &str) -> Result<Vec<Source>, Failure> {
    let folder = dest.trim_end_matches('/');
    let is_into_folder = dest.ends_with('/') || paths.len() > 1;
    let below = |name: String| if folder.is_empty() { name } else { format!("{folder}/{name}") };
    let mut found = Vec::new();

    for argument in paths {
        if argument == "-" {
            if is_into_folder {
                return Err(Failure::Usage(
                    "standard input has no file name; copy it alone, and end DEST with a file name".into(),
                ));
            }
            found.push(Source { path: None, name: folder.into(), bytes: 0 });
            continue;
        }

        let path = Path::new(argument);
        let meta = fs::metadata(path).map_err(file_error("look up", path))?;
        let keeps_name = is_into_folder && !argument.ends_with('/');
        let name = if keeps_name { below(last_component(path)?) } else { folder.to_string() };
        if meta.is_dir() {
            walk(path, &name, &mut found)?;
        } else {
            found.push(Source { path: Some(path.into()), name, bytes: meta.len() });
        }
    }

    // Report invalid names before anything is sent.
    for source in &found {
        Name::new(source.name.as_str()).map_err(|e| Failure::Usage(e.to_string()))?;
    }

    // An output looks complete once it has its manifest, so manifests go last, and inner ones before outer ones.
    let is_manifest = |source: &Source| source.name.rsplit('/').next() == Some(SUCCESS);
    found.sort_by_key(|source| is_manifest(source).then_some(Reverse(source.name.len())));
    Ok(found)
}

pub(super) fn put(program: &str, client: &Client, matches: &ArgMatches) -> Result<(), Failure> {
    let dest = matches.get_one::<String>("dest").cloned().unwrap_or_default();
    let sources = upload_sources(&values(matches, "source"), &dest)?;
    let has_known_size = sources.iter().all(|source| source.path.is_some());
    let total = if has_known_size { Some(sources.iter().map(|source| source.bytes).sum()) } else { None };
    let bar = bar(total);
    let mut files = 0;
    let mut bytes = 0;

    for source in sources {
        let reader: Box<dyn Read + Send> = match &source.path {
            None => Box::new(io::stdin()),
            Some(path) => Box::new(File::open(path).map_err(file_error("read", path))?),
        };
        let shown = source.path.unwrap_or_else(|| "standard input".into());
        let reader = Box::new(bar.wrap_read(reader));
        let stored = finish(client.upload(&source.name, matches.get_flag("overwrite"), reader, &shown))?;
        files += 1;
        bytes += stored.bytes;
    }

    bar.finish_and_clear();
    say(&format!("{program}: stored {}, {}", counted(files, "file"), Size(bytes)));
    Ok(())
}

/// A file's name, relative to the file or folder that `pattern` names, or to the last folder before its first wildcard.
fn relative<'n>(pattern: &str, name: &'n str) -> &'n str {
    let literal = pattern.trim_end_matches('/');
    let is_named = name.strip_prefix(literal).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let folder = match pattern.find(['*', '?', '[', '{']) {
        Some(wildcard) if !is_named => pattern[..wildcard].rfind('/').map_or("", |slash| &pattern[..slash]),
        _ => literal,
    };
    name.strip_prefix(folder).map_or(name, |rest| rest.trim_start_matches('/'))
}

/// Pairs each file of the store with the local path to download it to.
fn local_targets(
    pattern: &str,
    dest: &str,
    several: bool,
    found: Vec<api::FileInfo>,
) -> Result<Vec<(api::FileInfo, PathBuf)>, Failure> {
    let dest = Path::new(dest);
    let mut downloads = Vec::new();
    for file in found {
        // Do not trust the cluster: reject names that would escape the destination folder.
        let name = Name::new(file.name.as_str()).map_err(|e| Failure::Cluster(e.to_string()))?;
        let stored_path = Path::new(name.as_str());
        let target = match relative(pattern, name.as_str()) {
            "" if several || names_folder(dest) => dest.join(last_component(stored_path)?),
            "" => dest.to_path_buf(),
            below => dest.join(below),
        };
        downloads.push((file, target));
    }
    Ok(downloads)
}

fn names_folder(path: &Path) -> bool {
    path.is_dir() || path.to_string_lossy().ends_with('/')
}

pub(super) fn get(program: &str, client: &Client, matches: &ArgMatches) -> Result<(), Failure> {
    let patterns = values(matches, "source");
    let dest = matches.get_one::<String>("dest").cloned().unwrap_or_default();
    let mut downloads = Vec::new();
    for pattern in &patterns {
        let found = list(client, pattern)?;
        if found.is_empty() {
            return Err(no_match(pattern));
        }
        let several = patterns.len() > 1;
        downloads.extend(local_targets(pattern, &dest, several, found)?);
    }

    let bytes = downloads.iter().map(|(file, _)| file.bytes).sum();
    let bar = bar(Some(bytes));
    if dest == "-" {
        let mut out = stdout::open()?;
        for (file, _) in &downloads {
            block_on(download(client, file, &bar, &mut |piece| {
                out.write_all(piece).map_err(|e| Error::Stdout(e).into())
            }))?;
        }
        bar.finish_and_clear();
        return out.flush().map_err(|e| Error::Stdout(e).into());
    }

    let files = downloads.len() as u64;
    for (file, target) in &downloads {
        download_to(client, file, target, matches.get_flag("overwrite"), &bar)?;
    }

    bar.finish_and_clear();
    say(&format!("{program}: downloaded {}, {}", counted(files, "file"), Size(bytes)));
    Ok(())
}

/// Downloads one file atomically.
fn download_to(
    client: &Client,
    file: &api::FileInfo,
    target: &Path,
    overwrite: bool,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let exists = || Failure::Output(format!("{} exists; choose another name or pass --overwrite", target.display()));
    if !overwrite && target.symlink_metadata().is_ok() {
        return Err(exists());
    }

    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::create_dir_all(parent).map_err(file_error("create", parent))?;
    let access = Access::of_file(target).map_err(file_error("look up", target))?;
    let create = |path: &Path| create_with(path, access.as_ref());
    let temporary = tempfile::Builder::new().prefix(".gristmill-").make_in(parent, create);
    let mut temporary = temporary.map_err(file_error("create a file in", parent))?;
    block_on(download(client, file, bar, &mut |piece| {
        temporary.write_all(piece).map_err(file_error("write", target))
    }))?;

    // Otherwise a power cut could leave neither the old content nor the new.
    if overwrite && target.symlink_metadata().is_ok() {
        temporary.as_file().sync_all().map_err(file_error("write", target))?;
    }

    let persisted = if overwrite { temporary.persist(target) } else { temporary.persist_noclobber(target) };
    match persisted {
        Err(e) if e.error.kind() == io::ErrorKind::AlreadyExists => Err(exists()),
        persisted => persisted.map(drop).map_err(|e| file_error("write", target)(e.error)),
    }
}

/// Downloads a file, and passes its bytes to `each`.
async fn download(
    client: &Client,
    file: &api::FileInfo,
    bar: &ProgressBar,
    each: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut received = 0;
    for_each_piece(client.get(&file.name).await?, &mut |piece| {
        received += piece.len() as u64;
        bar.inc(piece.len() as u64);
        each(piece)
    })
    .await?;

    if received != file.bytes {
        return Err(Failure::Cluster(format!("{} was replaced during the download; try again", file.name)));
    }
    Ok(())
}

/// Passes the pieces of a download to `each`.
pub(in crate::cli::commands::cluster) async fn for_each_piece(
    mut download: Download,
    each: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while let Some(piece) = download.next().await? {
        each(&piece)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_keep_the_path_below_the_pattern() {
        for (pattern, name, want) in [
            ("a/b", "a/b", ""),
            ("a", "a/b/c", "b/c"),
            ("a/", "a/b", "b"),
            ("a/*.txt", "a/x.txt", "x.txt"),
            ("a/**/x", "a/b/c/x", "b/c/x"),
            ("*", "x", "x"),
            ("a/d{a,b}", "a/d{a,b}/x", "x"),
            ("a/d{a,b}", "a/da", "da"),
            ("", "x/y", "x/y"),
        ] {
            assert_eq!(relative(pattern, name), want, "{pattern} {name}");
        }
        let file = api::FileInfo { name: "../x".into(), ..Default::default() };
        assert!(local_targets("*", "d", false, vec![file]).is_err());
    }
}
