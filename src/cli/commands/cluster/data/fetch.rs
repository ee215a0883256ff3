//! `data fetch`: downloads files from the web into the store. The download runs on this machine, because a master might
//! reach hosts that the user cannot. An interrupted download is resumed, if the server supports that.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use clap::{Arg, ArgMatches, Command, ValueHint, value_parser};
use gristmill_cluster::store::Name;
use indicatif::ProgressBar;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderMap, IF_RANGE, LAST_MODIFIED, RANGE};
use reqwest::{Client, Response, StatusCode, Url};
use sha2::{Digest as _, Sha256};

use super::{transfer, values};
use crate::cli::client::{block_on, finish};
use crate::cli::output::{Failure, say, stdout};
use gristmill_engine::sizes::{Size, counted};

/// Number of consecutive attempts without progress after which a download fails.
const MAX_ATTEMPTS: usize = 6;
/// The pauses between those attempts.
const PAUSES: ExponentialBuilder =
    ExponentialBuilder::new().with_min_delay(Duration::from_millis(200)).with_max_times(MAX_ATTEMPTS - 1);
/// Time limit for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time without data on a connection.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of redirections of one request.
const MAX_REDIRECTS: usize = 10;

pub(super) fn command(program: &str, overwrite: Arg) -> Command {
    Command::new("fetch")
        .about("Download files from the web into the store")
        .long_about(
            "Download files from the web into the store\n\n\
             This machine downloads the files over HTTP or HTTPS, and stores each when it is complete and its \
             checksum is right. An interrupted download is resumed a few times.",
        )
        .arg(super::sources("URL", "URLs of the files: http:// or https://"))
        .arg(
            Arg::new("dest")
                .value_name("DEST")
                .required(true)
                .help("Name in the store; a folder if it ends in / or if there are several URLs"),
        )
        .arg(
            Arg::new("sha256")
                .long("sha256")
                .value_name("HEX")
                .value_parser(checksum)
                .help("Expected SHA-256 of the file, in 64 hexadecimal digits; only for a single URL"),
        )
        .arg(
            Arg::new("temp")
                .long("temp")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .value_hint(ValueHint::DirPath)
                .help("Folder for incomplete downloads; by default the system's temporary folder"),
        )
        .arg(overwrite)
        .after_help(format!(
            "Example:\n  {program} data fetch https://www.gutenberg.org/cache/epub/2701/pg2701.txt in/books/"
        ))
}

fn checksum(text: &str) -> Result<String, String> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("write a SHA-256 as 64 hexadecimal digits".into());
    }
    Ok(text.to_ascii_lowercase())
}

/// The name in the store for the file at a URL.
fn name_of(url: &Url, dest: &str, several: bool) -> Result<String, Failure> {
    if !several && !dest.ends_with('/') {
        return Ok(dest.into());
    }

    let last = url.path_segments().and_then(|mut parts| parts.next_back()).unwrap_or_default();
    if last.is_empty() {
        return Err(Failure::Usage(format!(
            "{url} does not end in a file name; fetch it alone, and end DEST with a file name"
        )));
    }
    let name = format!("{}/{last}", dest.trim_end_matches('/'));
    Ok(name.trim_start_matches('/').into())
}

fn client() -> Result<Client, Failure> {
    // Another part of the program may have installed a provider already.
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; see SECURITY.md")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let agent = concat!("gristmill/", env!("CARGO_PKG_VERSION"));
    let builder = Client::builder().user_agent(agent).connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
    let client = builder.redirect(reqwest::redirect::Policy::limited(MAX_REDIRECTS)).build();
    client.map_err(|e| Failure::System("set up an HTTP client", io::Error::other(e)))
}

pub(super) fn fetch(program: &str, store: &crate::client::Client, matches: &ArgMatches) -> Result<(), Failure> {
    let urls = values(matches, "source");
    let dest = matches.get_one::<String>("dest").cloned().unwrap_or_default();
    let sha256 = matches.get_one::<String>("sha256");
    if sha256.is_some() && urls.len() > 1 {
        return Err(Failure::Usage("--sha256 works with a single URL; fetch the files one by one".into()));
    }

    let mut downloads = Vec::new();
    for text in &urls {
        let url = Url::parse(text).map_err(|e| Failure::Usage(format!("'{text}' is not a URL: {e}")))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(Failure::Usage(format!("{url}: use an http:// or https:// URL")));
        }
        let name = name_of(&url, &dest, urls.len() > 1)?;
        Name::new(name.as_str()).map_err(|e| Failure::Usage(e.to_string()))?;
        downloads.push((url, name));
    }

    let temp = matches.get_one::<PathBuf>("temp").cloned().unwrap_or_else(std::env::temp_dir);
    let web = client()?;
    let mut files = 0;
    let mut bytes = 0;

    for (url, name) in downloads {
        let file = tempfile::tempfile_in(&temp);
        let mut file =
            file.map_err(|source| Failure::File { action: "create a file in", path: temp.clone(), source })?;
        let bar = transfer::bar(None);
        block_on(download(&web, &url, &mut file, &bar))?;
        if let Some(expected) = sha256 {
            check(&url, &mut file, expected)?;
        }

        bar.finish_and_clear();
        let read_failed = |source| Failure::File { action: "read", path: temp.clone(), source };
        file.rewind().map_err(read_failed)?;
        let length = file.metadata().map_err(read_failed)?.len();
        let bar = transfer::bar(Some(length));
        let overwrite = matches.get_flag("overwrite");
        let reader = Box::new(bar.wrap_read(file));
        finish(store.upload(&name, overwrite, reader, Path::new(url.as_str())))?;
        bar.finish_and_clear();
        stdout::print(name + "\n")?;
        files += 1;
        bytes += length;
    }

    say(&format!("{program}: fetched {}, {}", counted(files, "file"), Size(bytes)));
    Ok(())
}

/// Why an attempt failed.
enum AttemptError {
    /// A later attempt may succeed.
    Transient(String),
    Permanent(Failure),
}

fn permanent(url: &Url, why: impl std::fmt::Display) -> AttemptError {
    AttemptError::Permanent(Failure::Output(format!("cannot fetch {url}: {why}")))
}

/// Downloads a URL into a file, with retries.
async fn download(web: &Client, url: &Url, file: &mut File, bar: &ProgressBar) -> Result<(), Failure> {
    // Version of the remote file that the bytes downloaded so far came from. Needed to resume.
    let mut version = None;
    let mut pauses = PAUSES.build();

    loop {
        let before = length(file)?;
        let why = match attempt(web, url, file, &mut version, bar).await {
            Ok(()) => return Ok(()),
            Err(AttemptError::Permanent(failure)) => return Err(failure),
            Err(AttemptError::Transient(why)) => why,
        };
        if length(file)? > before {
            pauses = PAUSES.build();
        }

        let Some(pause) = pauses.next() else {
            return Err(Failure::Output(format!(
                "cannot fetch {url}: {why}; gave up after {MAX_ATTEMPTS} attempts, try again later"
            )));
        };
        tokio::time::sleep(pause).await;
    }
}

fn length(file: &File) -> Result<u64, Failure> {
    file.metadata().map(|meta| meta.len()).map_err(|e| Failure::System("read the size of a temporary file", e))
}

async fn attempt(
    web: &Client,
    url: &Url,
    file: &mut File,
    version: &mut Option<String>,
    bar: &ProgressBar,
) -> Result<(), AttemptError> {
    let offset = length(file).map_err(AttemptError::Permanent)?;
    let mut request = web.get(url.clone());
    if offset > 0
        && let Some(version) = version.as_deref()
    {
        request = request.header(RANGE, format!("bytes={offset}-")).header(IF_RANGE, version);
    }

    let transient = |e: reqwest::Error| AttemptError::Transient(root_cause(&e));
    let mut response = match request.send().await {
        Err(e) if e.is_redirect() || e.is_builder() => return Err(permanent(url, root_cause(&e))),
        response => response.map_err(transient)?,
    };
    let write_failed = |e| AttemptError::Permanent(Failure::System("write a temporary file", e));
    let start = match response.status() {
        StatusCode::PARTIAL_CONTENT if begins_at(&response, offset) => offset,
        StatusCode::OK => 0,
        StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE => {
            // The server cannot resume at this offset, so start again from the beginning.
            *version = None;
            file.set_len(0).map_err(write_failed)?;
            return Err(AttemptError::Transient(format!(
                "the server did not resume the download ({})",
                response.status()
            )));
        }
        status if is_transient(status) => {
            return Err(AttemptError::Transient(format!("the server answered {status}")));
        }
        status => return Err(permanent(url, format!("the server answered {status}; check the URL"))),
    };

    file.set_len(start).map_err(write_failed)?;
    file.seek(io::SeekFrom::Start(start)).map_err(write_failed)?;
    *version = version_of(response.headers());
    let length_header = response.headers().get(CONTENT_LENGTH);
    let expected = length_header.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    bar.set_position(start);
    while let Some(piece) = response.chunk().await.map_err(transient)? {
        file.write_all(&piece).map_err(write_failed)?;
        bar.inc(piece.len() as u64);
    }

    let received = length(file).map_err(AttemptError::Permanent)? - start;
    match expected {
        Some(expected) if expected != received => {
            Err(AttemptError::Transient(format!("the connection ended after {received} of {expected} bytes")))
        }
        _ => Ok(()),
    }
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS)
}

/// Whether a partial response starts at byte `offset`.
fn begins_at(response: &Response, offset: u64) -> bool {
    let range = response.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
    range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-")))
}

/// Identifies a version of a file: its strong ETag, else its modification time.
fn version_of(headers: &HeaderMap) -> Option<String> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(String::from);
    let strong_tag = text(ETAG).filter(|tag| !tag.starts_with("W/"));
    strong_tag.or_else(|| text(LAST_MODIFIED))
}

/// The innermost cause of an error. The caller adds the URL.
fn root_cause(e: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(e), |e| (*e).source());
    causes.last().map_or_else(|| e.to_string(), ToString::to_string)
}

fn check(url: &Url, file: &mut File, expected: &str) -> Result<(), Failure> {
    let mut hash = || {
        file.rewind()?;
        let mut digest = Sha256::new();
        let mut buffer = vec![0; 256 << 10];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(digest.finalize()),
                n => digest.update(&buffer[..n]),
            }
        }
    };

    let digest = hash().map_err(|e: io::Error| Failure::System("read a temporary file", e))?;
    let actual = hex::encode(digest);
    if actual != expected {
        return Err(Failure::Output(format!(
            "{url} has the SHA-256 {actual} instead of {expected}; the file was not stored"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_become_names_in_the_store() {
        let url = |text: &str| Url::parse(text).unwrap();
        assert_eq!(name_of(&url("http://x/a/b.txt?q=1"), "in/c", false).unwrap(), "in/c");
        assert_eq!(name_of(&url("http://x/a/b.txt?q=1"), "in/", false).unwrap(), "in/b.txt");
        assert_eq!(name_of(&url("http://x/b"), "in", true).unwrap(), "in/b");
        assert_eq!(name_of(&url("http://x/b"), "/", false).unwrap(), "b");
        assert!(name_of(&url("http://x/"), "in/", false).is_err());
        assert!(checksum(&"0".repeat(64)).is_ok() && checksum("12").is_err() && checksum(&"x".repeat(64)).is_err());
    }
}
