//! `cat` and Hadoop's `IdentityMapper`: they copy their input, so no process is started for them.

use gristmill_engine::runner::{Counters, Failed, Session};

/// Whether a command is the system's `cat` without arguments.
pub(super) fn is_cat(words: &[String]) -> bool {
    matches!(words, [program] if ["cat", "/bin/cat", "/usr/bin/cat"].contains(&program.as_str()))
}

/// The session that returns its input.
pub(super) struct Identity;

impl Session for Identity {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        out.extend_from_slice(input);
        Ok(input.len())
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        Ok(Some(Counters::new()))
    }
}
