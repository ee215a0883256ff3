//! Style sheet, scripts and icon of the pages. They are compiled into the program. Their URLs contain a checksum, so
//! browsers fetch them again when they change.

use std::sync::LazyLock;

/// Name, content type and content.
const ASSETS: &[(&str, &str, &str)] = &[
    ("style.css", "text/css; charset=utf-8", STYLE),
    ("live.js", "text/javascript; charset=utf-8", include_str!("live.js")),
    ("timeline.js", "text/javascript; charset=utf-8", TIMELINE),
    ("upload.js", "text/javascript; charset=utf-8", include_str!("upload.js")),
    ("data.js", "text/javascript; charset=utf-8", include_str!("data.js")),
    ("submit.js", "text/javascript; charset=utf-8", include_str!("submit.js")),
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// The style sheet of all pages.
pub(crate) const STYLE: &str = include_str!("style.css");
/// The script that draws a job's attempts.
pub(crate) const TIMELINE: &str = include_str!("timeline.js");

/// Checksum of all assets, which is part of their URLs.
pub(crate) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let mut crc = 0;
        for (_, _, content) in ASSETS {
            crc = crc32c::crc32c_append(crc, content.as_bytes());
        }
        format!("{crc:08x}")
    });
    &VERSION
}

/// Content type and content of an asset.
pub(crate) fn asset(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, content_type, content) = ASSETS.iter().find(|(known, ..)| *known == name)?;
    Some((*content_type, *content))
}
