//! Buckets that an administrator has attached to a cluster. The names of their objects are URLs.

/// A bucket or a prefix of one, and the roles that may use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    /// URL of the bucket or prefix, without a trailing slash, such as `s3://lake/logs`.
    pub url: String,
    /// Roles that may read it. The roles in `writers` may read it too.
    pub readers: Vec<String>,
    /// Roles that may write it. Without any, it is read-only for everybody.
    pub writers: Vec<String>,
}

/// Strips `folder` from the start of a name, pattern or prefix. Returns an empty string for the folder itself, and
/// `None` if `name` is not inside the folder.
pub fn within<'n>(folder: &str, name: &'n str) -> Option<&'n str> {
    let rest = name.strip_prefix(folder)?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
    let has_dots = rest.split('/').any(|part| matches!(part, "." | ".."));
    if has_dots { None } else { Some(rest) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_contains_neither_its_neighbours_nor_its_parents() {
        let rest = |name| within("s3://lake/a", name);
        assert_eq!(["s3://lake/a", "s3://lake/a/", "s3://lake/a/b/c"].map(rest), [Some(""), Some(""), Some("b/c")]);
        assert_eq!(["s3://lake/ab", "s3://lake/", "s3://lake/a/../b", "gs://lake/a", "a"].map(rest), [None; 5]);
    }
}
