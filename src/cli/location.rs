//! Parses the locations that users give: paths, `file://` URLs and bucket URLs. Other URLs are rejected, so that they
//! are never mistaken for a path, such as a folder named `hdfs:`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use percent_encoding::percent_decode;

/// Schemes of the URLs of buckets.
const BUCKETS: [&str; 3] = ["s3", "az", "gs"];

/// Whether a location is in a bucket. False without the feature `objects`, as [`path`] refuses such locations then.
pub(crate) fn is_bucket(location: impl AsRef<OsStr>) -> bool {
    let is_named = |(scheme, _): (&str, _)| BUCKETS.contains(&scheme);
    cfg!(feature = "objects") && url(location.as_ref().as_bytes()).is_some_and(is_named)
}

/// Converts a location to a path. A bucket URL is returned unchanged. `otherwise` is the advice that ends the error
/// message for an unsupported URL.
pub(crate) fn path(location: &OsStr, otherwise: &str) -> Result<OsString, String> {
    let Some((scheme, rest)) = url(location.as_bytes()) else { return Ok(location.into()) };
    if is_bucket(location) {
        return Ok(location.into());
    }

    if BUCKETS.contains(&scheme) {
        return Err(format!(
            "{scheme}:// needs a program with the feature 'objects'; use such a build, or {otherwise}"
        ));
    }

    if !scheme.eq_ignore_ascii_case("file") {
        return Err(format!("{scheme}:// is not supported; {otherwise}"));
    }

    match rest.strip_prefix(b"localhost").unwrap_or(rest) {
        path @ [b'/', ..] => Ok(OsString::from_vec(percent_decode(path).collect())),
        _ => Err("this file URL names another machine; write an absolute path, as in file:///path".into()),
    }
}

/// The scheme of a URL, and what follows `://`.
fn url(text: &[u8]) -> Option<(&str, &[u8])> {
    let end = text.windows(3).position(|three| three == b"://")?;
    let scheme = std::str::from_utf8(&text[..end]).ok()?;
    let is_valid = scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
    if !is_valid || scheme.is_empty() {
        return None;
    }
    Some((scheme, &text[end + 3..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_urls_are_paths_of_this_machine() {
        for (location, want) in [
            ("logs/a.txt", "logs/a.txt"),
            ("/a:b//c%20", "/a:b//c%20"),
            ("a b://c", "a b://c"),
            ("file:///logs/", "/logs/"),
            ("FILE://localhost/logs/*.gz", "/logs/*.gz"),
            ("file:///my%20notes/50%{a}%", "/my notes/50%{a}%"),
        ] {
            assert_eq!(path(location.as_ref(), "").unwrap(), want, "{location}");
        }
    }

    #[test]
    fn remote_urls_are_refused_with_advice() {
        for location in
            ["s3a://bucket/logs", "hdfs://node:9000/logs", "https://example.com/a", "file://host/logs", "file://logs"]
        {
            assert!(path(location.as_ref(), "copy it").is_err(), "{location}");
        }
        assert_eq!(path("hdfs://node".as_ref(), "copy it").unwrap_err(), "hdfs:// is not supported; copy it");
    }

    #[test]
    fn buckets_need_the_feature_objects() {
        for location in ["s3://bucket/logs/", "az://container", "gs://bucket/*.gz"] {
            let found = path(location.as_ref(), "copy it");
            assert_eq!(is_bucket(location), cfg!(feature = "objects"));
            match cfg!(feature = "objects") {
                true => assert_eq!(found.unwrap(), location),
                false => assert!(found.unwrap_err().ends_with("use such a build, or copy it")),
            }
        }
        assert!(!is_bucket("s3:/bucket") && !is_bucket("file:///s3://bucket"));
    }
}
