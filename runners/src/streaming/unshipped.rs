//! Finds files that a command refers to but that no flag ships. Such commands work in Hadoop's local mode, because it
//! runs them in the user's current folder.

use std::fs;

use crate::process::folder::Shipped;

/// Files above this size in bytes are linked instead of copied. A command may happen to contain the name of a large
/// input file.
const LARGE: u64 = 16 << 20;

/// Adds to `shipped` each file in the current folder whose name appears in a command, even inside `sh -c '…'`.
pub(super) fn add<'c>(commands: impl IntoIterator<Item = &'c str>, shipped: &mut Vec<Shipped>) {
    // Quotes may enclose shell commands, as in `sh -c 'cut -f 1 | sort'`.
    for command in commands.into_iter().flat_map(|line| line.split(['\'', '"', ';', '|', '&', '(', ')'])) {
        let words = command.split(|c: char| c.is_whitespace() || "<>".contains(c));
        for (n, word) in words.filter(|word| !word.is_empty()).enumerate() {
            let name = word.strip_prefix("./").unwrap_or(word);
            let is_plain = !name.contains('/') && !name.starts_with('.') && !name.is_empty();

            // `-mapper cat` means the program, even if there is an input called `cat`.
            let is_program = n == 0 && in_path(word);
            if !is_plain || is_program {
                continue;
            }
            if shipped.iter().any(|file| file.name == name) {
                continue;
            }

            let Some(meta) = fs::metadata(name).ok().filter(fs::Metadata::is_file) else { continue };
            if meta.len() > LARGE {
                shipped.push(Shipped::linked(name.into(), name.into()));
            } else {
                shipped.push(Shipped::new(name.into(), name.into()));
            }
        }
    }
}

fn in_path(program: &str) -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    !program.contains('/')
        && std::env::split_paths(&folders).any(|folder| folder.is_absolute() && folder.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_find_files_in_the_current_folder() {
        // Tests run in the folder of the crate.
        let found = |command: &str| {
            let mut shipped = vec![Shipped::new("README".into(), "README".into())];
            add([command], &mut shipped);
            shipped.into_iter().skip(1).map(|file| file.name).collect::<Vec<_>>()
        };
        assert_eq!(found("./Cargo.toml -v"), ["Cargo.toml"]);
        assert_eq!(found("sh -c 'cat<Cargo.toml|grep x Cargo.toml'"), ["Cargo.toml"]);
        assert_eq!(found("cat src src/lib.rs /etc/passwd README none"), [""; 0]);
    }
}
