//! Names of objects, restricted to what every store accepts. A valid name works in every store, and cannot lead out of
//! a folder.

use std::fmt;

use super::{Error, Kind};

/// Maximum length of a name, in bytes.
const MAX_NAME: usize = 1024;
/// Maximum length of one slash-separated component of a name, in bytes.
const MAX_PART: usize = 255;

/// The name of an object. It consists of UTF-8 components separated by single slashes. No component may be `.` or `..`,
/// or contain control characters or backslashes. The name of an object in an attached bucket begins with a
/// [scheme](Name::scheme).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

impl Name {
    /// Checks a name.
    ///
    /// # Errors
    /// [`Kind::Denied`] if the name is invalid.
    pub fn new(name: impl Into<String>) -> Result<Self, Error> {
        let name = name.into();
        let fail = |why: &str| {
            Err(Error::new(Kind::Denied, format!("'{}' is not a valid object name: {why}", name.escape_debug())))
        };
        if name.is_empty() {
            return fail("it is empty");
        }
        if name.len() > MAX_NAME {
            return fail("it is longer than 1024 bytes");
        }
        if name.chars().any(|c| c.is_control() || c == '\\') {
            return fail("it contains a control character or a backslash");
        }

        let path = &name[Self::scheme(&name).len()..];
        for part in path.split('/') {
            match part {
                "" => return fail("it begins or ends with a slash, or contains two in a row"),
                "." | ".." => return fail("it contains the folder '.' or '..'"),
                _ if part.len() > MAX_PART => return fail("a part between slashes is longer than 255 bytes"),
                _ => {}
            }
        }
        Ok(Self(name))
    }

    /// The `s3://`, `az://` or `gs://` that a name, pattern or prefix begins with; empty if it has no scheme.
    pub fn scheme(name: &str) -> &'static str {
        ["s3://", "az://", "gs://"].into_iter().find(|scheme| name.starts_with(scheme)).unwrap_or_default()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Appends a slash and `below` to this name.
    ///
    /// # Errors
    /// Same as [`Name::new`].
    pub fn join(&self, below: &str) -> Result<Self, Error> {
        Self::new(format!("{}/{below}", self.0))
    }

    /// Prefix of the names of all objects below this one.
    pub fn below(&self) -> String {
        format!("{}/", self.0)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for Name {
    type Error = Error;
    fn try_from(name: String) -> Result<Self, Error> {
        Self::new(name)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for name in ["a", "a/b.c/d e", "…/ü", ".hidden/..x", "s3://b/a", &"x".repeat(255)] {
            assert_eq!(Name::new(name).unwrap().as_str(), name);
        }
        let long = ["x".repeat(200).as_str(); 6].join("/");
        for name in [
            "",
            "/",
            "/a",
            "a/",
            "a//b",
            "s3://",
            "s3://b//a",
            "x://b",
            ".",
            "..",
            "a/../b",
            "a/./b",
            "a\0b",
            "a\nb",
            "a\\b",
            &"x".repeat(256),
            &long,
        ] {
            assert_eq!(Name::new(name).unwrap_err().kind, Kind::Denied, "{name:?}");
        }
        assert!(serde_json::from_str::<Name>("\"../x\"").is_err());
    }
}
