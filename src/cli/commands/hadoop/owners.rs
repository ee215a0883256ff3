//! Names of users and groups, from `/etc/passwd` and `/etc/group`.

use std::fs;
use std::sync::LazyLock;

static USERS: LazyLock<Vec<u8>> = LazyLock::new(|| fs::read("/etc/passwd").unwrap_or_default());
static GROUPS: LazyLock<Vec<u8>> = LazyLock::new(|| fs::read("/etc/group").unwrap_or_default());

/// The name of a user, or the number if it has none.
pub(super) fn user(id: u32) -> String {
    name(&USERS, id)
}

/// The name of a group, or the number if it has none.
pub(super) fn group(id: u32) -> String {
    name(&GROUPS, id)
}

/// Looks up `id` in the contents of `/etc/passwd` or `/etc/group`. In both files, lines begin with `NAME:PASSWORD:ID`.
fn name(lines: &[u8], id: u32) -> String {
    let id = id.to_string();
    for line in lines.split(|byte| *byte == b'\n') {
        let mut fields = line.split(|byte| *byte == b':');
        let name = fields.next().unwrap_or_default();
        let _password = fields.next();
        let listed_id = fields.next();
        if listed_id == Some(id.as_bytes()) {
            return String::from_utf8_lossy(name).into_owned();
        }
    }
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_by_number() {
        let lines = b"root:x:0:0::/:/bin/sh\n\nann:x:10:1::/:/bin/sh";
        assert_eq!([0, 10, 1].map(|id| name(lines, id)), ["root", "ann", "1"]);
    }
}
