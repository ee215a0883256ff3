//! `submit --then`: jobs that run one after the other. The value of each `--then` has the arguments of a `submit`,
//! quoted as in a shell.

use gristmill_engine::registry::Entry;
use gristmill_proto::v1 as api;

use super::Reporting;
use crate::cli::client::ClusterArgs;
use crate::cli::commands::run::then::parse;
use crate::cli::output::Failure;

/// Builds the spec of the first `--then` job, which contains the spec of the second one, and so on.
pub(super) fn follow(
    program: &str,
    apps: &[Entry],
    then: &[String],
    cluster: &ClusterArgs,
    reporting: &mut Reporting,
) -> Result<Option<api::JobSpec>, Failure> {
    if then.is_empty() {
        return Ok(None);
    }

    let command = super::command(program, apps)?;
    let mut specs = Vec::new();
    for text in then {
        let matches = parse(&command, text)?;
        specs.push(super::follower(apps, &matches, cluster, reporting)?);
    }

    let mut next = None;
    for mut spec in specs.into_iter().rev() {
        spec.then = next.map(Box::new);
        next = Some(spec);
    }
    Ok(next)
}
