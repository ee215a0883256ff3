//! The inputs of a job: from arguments, from a list in a file, or from standard input. Also the notes that the user
//! should see about them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use gristmill_engine::error::Error;
use gristmill_engine::input::{self, Hidden, Input, Listing, Source};
use gristmill_engine::output::table::output_of_bad_records;

use super::commands::table::read_table;
use super::flags::JobFlags;
use super::location;
use super::output::Failure;

const STDIN: &str = "-";

/// Total size of compressed inputs, in bytes, from which the user is warned that they cannot be split. Smaller inputs
/// are read quickly anyway.
const LARGE: u64 = 64 << 20;

/// A job's input files, grouped by the input names given with `--input`.
pub(crate) type Named = BTreeMap<String, Vec<Input>>;

/// Lists all inputs: the `named` ones if there are any, otherwise those in the flags. A spec must have files, unless
/// `may_be_empty` allows otherwise for the name of its input and that spec.
pub(crate) fn list(
    flags: &JobFlags,
    named: &BTreeMap<String, Vec<String>>,
    may_be_empty: &dyn Fn(&str, &OsStr) -> bool,
) -> Result<(Listing, Named), Failure> {
    if named.is_empty() {
        let listing = list_specs(&specs(flags)?, Hidden::Hadoop, flags, &|spec| may_be_empty("", spec))?;
        return Ok((listing, Named::new()));
    }
    if named.values().flatten().filter(|spec| *spec == STDIN).count() > 1 {
        return Err(Error::from(input::Error::StdinTwice).into());
    }

    let mut combined = Listing::default();
    let mut files = Named::new();
    for (name, specs) in named {
        let specs: Vec<_> = specs.iter().map(Into::into).collect();
        let listing = list_specs(&specs, Hidden::of_input(name), flags, &|spec| may_be_empty(name, spec))?;
        files.insert(name.clone(), listing.inputs.clone());
        combined.extend(listing);
    }
    Ok((combined, files))
}

/// The files, folders and globs that the flags give.
fn specs(flags: &JobFlags) -> Result<Vec<OsString>, Failure> {
    let mut specs = flags.input.clone();
    match &flags.inputs_from {
        Some(from) => {
            let from_stdin = from == Path::new(STDIN);
            specs.extend(read_list(from, from_stdin)?);
            if from_stdin && specs.iter().any(|spec| spec == STDIN) {
                return Err(Failure::Usage(
                    "standard input cannot be both an input and the list of inputs; use a file for one of them".into(),
                ));
            }
        }
        None if specs.is_empty() && io::stdin().is_terminal() => {
            let message = "no INPUT; name files or folders, or use - to read from the terminal";
            return Err(Failure::Usage(message.into()));
        }
        None if specs.is_empty() => specs.push(STDIN.into()),
        None => {}
    }
    Ok(specs)
}

fn list_specs(
    specs: &[OsString],
    hidden: Hidden,
    flags: &JobFlags,
    may_be_empty: &dyn Fn(&OsStr) -> bool,
) -> Result<Listing, Failure> {
    let specs = specs.iter().map(|spec| resolve(spec)).collect::<Result<Vec<_>, _>>()?;
    let listing = match listing(&specs, hidden, flags) {
        Err(e) if has_found_nothing(&e) => list_one_by_one(&specs, hidden, flags, may_be_empty)?,
        listing => listing?,
    };
    input::refuse_tables(&specs, &listing.inputs)?;
    if let Some(output) = flags.folder()
        && (flags.overwrite || flags.table.appends())
    {
        let verb = if flags.overwrite { "replace" } else { "add to" };
        refuse_own_output(&specs, &listing.inputs, output, verb)?;
    }
    Ok(listing)
}

fn has_found_nothing(failure: &Failure) -> bool {
    use input::Error::{EmptyFolder, Missing, NoMatch, NoObjects};
    matches!(
        failure,
        Failure::Engine(Error::Input(EmptyFolder { .. } | Missing { .. } | NoMatch { .. } | NoObjects { .. }))
    )
}

/// Like [`listing`], but skips the specs that have no files and need none.
fn list_one_by_one(
    specs: &[OsString],
    hidden: Hidden,
    flags: &JobFlags,
    may_be_empty: &dyn Fn(&OsStr) -> bool,
) -> Result<Listing, Failure> {
    let is_bad_folder_of_output = |spec: &OsStr| {
        let output = spec.to_str().and_then(output_of_bad_records);
        output.is_some_and(|output| matches!(read_table(Path::new(output)), Ok(Some(_))))
    };

    let mut all = Listing::default();
    for spec in specs {
        match listing(std::slice::from_ref(spec), hidden, flags) {
            Err(e) if has_found_nothing(&e) && (may_be_empty(spec) || is_bad_folder_of_output(spec)) => {}
            listing => all.extend(listing?),
        }
    }

    all.inputs.sort_by(|a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
    Ok(all)
}

/// Lists the inputs on this machine and in buckets.
fn listing(specs: &[OsString], hidden: Hidden, flags: &JobFlags) -> Result<Listing, Failure> {
    #[cfg(feature = "objects")]
    if specs.iter().any(location::is_bucket) {
        let (urls, paths): (Vec<_>, Vec<_>) = specs.iter().cloned().partition(|spec| location::is_bucket(spec));
        let mut listing = input::listing_without(&paths, hidden).map_err(Error::from)?;
        let objects = super::buckets::list(&urls, hidden, flags.max_threads(), flags.options().memory)?;
        listing.inputs.extend(objects);
        listing.inputs.sort_by(|a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
        return Ok(listing);
    }

    #[cfg(not(feature = "objects"))]
    let _ = flags;
    Ok(input::listing_without(specs, hidden).map_err(Error::from)?)
}

/// The path of an input on this machine, or its URL in a bucket.
fn resolve(spec: &OsStr) -> Result<OsString, Failure> {
    let otherwise = "copy the files to this machine, or pipe them into standard input";
    location::path(spec, otherwise).map_err(|e| Failure::Usage(format!("input {}: {e}", spec.display())))
}

/// The inputs in a list separated by commas. Commas within braces belong to a glob, as in `{a,b}/*`.
pub(crate) fn split_list(list: &OsStr) -> Vec<OsString> {
    let mut depth = 0usize;
    let inputs = list.as_bytes().split(|byte| {
        match byte {
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        *byte == b',' && depth == 0
    });
    inputs.map(|input| OsStr::from_bytes(input).into()).collect()
}

/// Fails if an existing output folder is inside an input folder. The job would read the output and then change it, so
/// every run would give a different result. Naming the output explicitly as an input is allowed.
fn refuse_own_output(specs: &[OsString], inputs: &[Input], output: &Path, verb: &str) -> Result<(), Failure> {
    // The URL of an object in a bucket is already absolute.
    let absolute = |path: &Path| if location::is_bucket(path) { Ok(path.into()) } else { path.canonicalize() };
    let Ok(target) = absolute(output) else { return Ok(()) };
    let lies_within = |path: &Path| absolute(path).is_ok_and(|path| path.starts_with(&target));
    if specs.iter().any(|spec| lies_within(Path::new(spec))) {
        return Ok(());
    }

    let mut seen: Option<(&Path, bool)> = None;
    for input in inputs.iter().filter(|input| matches!(input.source, Source::File | Source::Remote(_))) {
        let folder = input.path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // Inputs are sorted, so most are in the same folder as the previous one. Reuse the result for that folder.
        let within = match seen {
            Some((last, within)) if last == folder => within,
            _ => lies_within(folder),
        };
        seen = Some((folder, within));
        if within {
            let input = input.name();
            let output = output.display();
            return Err(Failure::Usage(format!(
                "input {input} is inside {output}, which the job would {verb}; choose another output, or a name that begins with '_'"
            )));
        }
    }
    Ok(())
}

/// Notes for the user about the inputs, before they are read.
pub(crate) fn notes(listing: &Listing, threads: usize) -> Vec<String> {
    let mut notes = Vec::new();
    if threads > 1
        && let Some(note) = unsplittable(&listing.inputs)
    {
        notes.push(note);
    }

    let first = |paths: &[PathBuf]| paths.first().map(|path| path.display().to_string()).unwrap_or_default();
    match listing.repeated.len() {
        0 => {}
        1 => notes.push(format!("skipping the link {}: its target is read anyway", first(&listing.repeated))),
        n => {
            let example = first(&listing.repeated);
            notes.push(format!("skipping {n} links, such as {example}: their targets are read anyway"));
        }
    }
    notes
}

/// The names in the file of `--inputs-from`.
pub(crate) fn read_list(from: &Path, from_stdin: bool) -> Result<Vec<OsString>, Failure> {
    let mut bytes = Vec::new();
    let read = if from_stdin {
        io::stdin().lock().read_to_end(&mut bytes)
    } else {
        File::open(from).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|source| Failure::File { action: "read the list of inputs", path: from.into(), source })?;
    let is_utf16 = bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff");
    if is_utf16 {
        return Err(Failure::Usage(format!("{}: the list of inputs is UTF-16; save it as UTF-8", from.display())));
    }

    let names = names(&bytes);
    if names.is_empty() {
        return Err(Failure::Usage(format!("{}: the list of inputs is empty", from.display())));
    }
    Ok(names)
}

/// Splits a list into names. If the list contains NULs, they are the separators, and names may contain line feeds.
/// Otherwise each line is a name. Lines may end in CR LF, and a UTF-8 byte order mark is skipped.
fn names(list: &[u8]) -> Vec<OsString> {
    let list = list.strip_prefix("\u{feff}".as_bytes()).unwrap_or(list);
    let names: Vec<&[u8]> = if list.contains(&0) {
        list.split(|b| *b == 0).collect()
    } else {
        list.split(|b| *b == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line)).collect()
    };
    names.into_iter().filter(|name| !name.is_empty()).map(|name| OsString::from_vec(name.to_vec())).collect()
}

/// A note about inputs that only one thread can read; `None` if they are small.
fn unsplittable(inputs: &[Input]) -> Option<String> {
    let compressed = || inputs.iter().filter(|input| input.compression.is_some());
    if compressed().map(|input| input.len).sum::<u64>() < LARGE {
        return None;
    }

    match (compressed().count(), inputs.len()) {
        (0, _) => None,
        (1, 1) => Some("the input is compressed and cannot be split: it is read by one thread".into()),
        (1, total) => Some(format!("1 of {total} inputs is compressed and cannot be split: it is read by one thread")),
        (n, total) => {
            Some(format!("{n} of {total} inputs are compressed and cannot be split: each is read by one thread"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_unsplittable_inputs_are_noted() {
        let input = |name: &str, len| {
            let path = PathBuf::from(name);
            let compression = gristmill_engine::codec::Compression::of(&path);
            Input { path, len, compression, source: Source::File }
        };
        let told = |inputs: &[(&str, u64)]| {
            let inputs: Vec<_> = inputs.iter().map(|(name, len)| input(name, *len)).collect();
            unsplittable(&inputs).unwrap_or_default()
        };
        let rest = "compressed and cannot be split:";
        assert_eq!(told(&[("a.gz", LARGE)]), format!("the input is {rest} it is read by one thread"));
        assert_eq!(told(&[("a.gz", LARGE), ("b", 1)]), format!("1 of 2 inputs is {rest} it is read by one thread"));
        let half = [("a.gz", LARGE / 2), ("b", 1), ("c.zst", LARGE / 2)];
        assert_eq!(told(&half), format!("2 of 3 inputs are {rest} each is read by one thread"));
        assert_eq!(told(&half[..2]) + &told(&[("a", 9 * LARGE)]), "");
    }

    #[test]
    fn commas_within_braces_do_not_divide_inputs() {
        let split_list = |list: &str| split_list(list.as_ref());
        assert_eq!(split_list("a,b c,d/{e,{f,g}}/*,h"), ["a", "b c", "d/{e,{f,g}}/*", "h"]);
        assert_eq!(split_list("a}b,c"), ["a}b", "c"]);
    }

    #[test]
    fn lists_are_split_at_nuls_or_else_at_lines() {
        assert_eq!(names(b""), [""; 0]);
        assert_eq!(names(b"\n\n"), [""; 0]);
        assert_eq!(names(b"a\n b c \n\nd"), ["a", " b c ", "d"]);
        assert_eq!(names(b"\xef\xbb\xbfa\r\n\r\nb\r"), ["a", "b"]);
        assert_eq!(names(b"a\nb\0c\r\0"), ["a\nb", "c\r"]);
        assert_eq!(names(b"\xff\n"), [OsString::from_vec(vec![0xff])]);
    }
}
