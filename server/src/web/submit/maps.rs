//! Turns a number of map tasks into the size of a task, which is what a job's spec has.

use std::collections::BTreeMap;

use gristmill_cluster::control::limits::MAP_TASK_BYTES;
use gristmill_cluster::store::{Name, Pattern};
use gristmill_engine::job::{Job, Options};
use gristmill_engine::task::{Object, plan};
use gristmill_proto::v1 as api;
use tonic::Status;

use super::mistake::Mistake;
use crate::web::session::Visit;

const PAGE_SIZE: u32 = 10_000;
/// Maximum number of files that are listed for one submission.
const MAX_LISTED: usize = 200_000;

/// The files that these inputs select, sorted by name as the leader sorts them.
pub(super) async fn list(visit: &Visit, inputs: &[String]) -> Result<Vec<Object>, Status> {
    let mut lengths = BTreeMap::new();
    let mut listed = 0;
    for input in inputs {
        let selection = Selection::new(input);
        let mut page_token = String::new();
        loop {
            let pattern = selection.listed.to_string();
            let request = api::ListDataRequest { pattern, page_size: PAGE_SIZE, page_token, ..Default::default() };
            let page = visit.data().list(visit.call.request(request)).await?.into_inner();
            listed += page.files.len();
            if listed > MAX_LISTED {
                return Err(Mistake::TooManyFiles.into());
            }

            let selected = page.files.into_iter().filter(|file| selection.selects(&file.name));
            lengths.extend(selected.map(|file| (file.name, file.bytes)));
            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
    }
    Ok(lengths.into_iter().map(|(name, len)| Object::new(name, len)).collect())
}

/// What an input selects. That is more than `Data.List` matches: also the files in a folder that a glob matches.
struct Selection<'i> {
    input: &'i str,
    /// A name without wildcards, at or below which all selected files are.
    listed: &'i str,
    pattern: Option<Pattern>,
}

impl<'i> Selection<'i> {
    fn new(input: &'i str) -> Self {
        let listed = match input.find(['*', '?', '[', '{']) {
            Some(wildcard) => input[..wildcard].rfind('/').map_or("", |slash| &input[..=slash]),
            None => input,
        };
        Self { input, listed, pattern: Pattern::new(input).ok() }
    }

    fn selects(&self, file: &str) -> bool {
        let has_wildcards = self.listed != self.input;
        // A name may contain wildcards as ordinary characters.
        let is_literal = match file.strip_prefix(self.input.trim_end_matches('/')) {
            Some(rest) => rest.is_empty() || (has_wildcards && rest.starts_with('/')),
            None => false,
        };

        let matches = |pattern: &Pattern| Name::new(file).is_ok_and(|name| pattern.names_input(&name));
        is_literal || self.pattern.as_ref().is_some_and(matches)
    }
}

/// The size of a task with which the job's number of map tasks comes closest to `wanted`.
pub(super) fn task_bytes(job: &dyn Job, objects: &[Object], options: &Options, wanted: u64) -> Result<u64, Mistake> {
    let count = |bytes| count_tasks(job, objects, options, bytes);
    let mut small = *MAP_TASK_BYTES.start();
    let mut large = *MAP_TASK_BYTES.end();
    let fewest = count(large);
    let most = count(small);
    if wanted < fewest {
        return Err(Mistake::TooFewMaps { wanted, fewest });
    }
    if wanted > most {
        return Err(Mistake::TooManyMaps { wanted, most });
    }

    // Find the smallest size that gives no more tasks than wanted, because its tasks are the most even.
    while large - small > 1 {
        let middle = small.midpoint(large);
        if count(middle) > wanted {
            small = middle;
        } else {
            large = middle;
        }
    }

    let is_small_closer = count(small).abs_diff(wanted) <= count(large).abs_diff(wanted);
    Ok(if is_small_closer { small } else { large })
}

/// The number of map tasks. For a job with steps, it is estimated.
fn count_tasks(job: &dyn Job, objects: &[Object], options: &Options, task_bytes: u64) -> u64 {
    let planned = job.tasks().and_then(|tasks| tasks.divide(objects, options, task_bytes).ok());
    let tasks = match planned {
        Some(mut planned) => {
            planned.share_tasks(task_bytes);
            planned.tasks
        }
        None => plan::divide(objects, options.format.unwrap_or_default(), options.chunk as u64, task_bytes),
    };
    tasks.len() as u64
}
