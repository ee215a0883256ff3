//! Turns a number of map tasks into the size of a task, which is what a job's spec has.

use std::collections::BTreeMap;

use gristmill_cluster::control::limits::MAP_TASK_BYTES;
use gristmill_cluster::store::Selection;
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
        let selection = Selection(input);
        let objects = list_objects(visit, selection.listed_name(), MAX_LISTED - listed).await?;
        listed += objects.len();
        lengths.extend(selection.select(objects).into_iter().map(|object| (object.name, object.len)));
    }
    Ok(lengths.into_iter().map(|(name, len)| Object::new(name, len)).collect())
}

/// The files at or below a name. Fails if there are more than `max_files`.
async fn list_objects(visit: &Visit, name: &str, max_files: usize) -> Result<Vec<Object>, Status> {
    let mut objects = Vec::new();
    let mut page_token = String::new();
    loop {
        let request =
            api::ListDataRequest { pattern: name.into(), page_size: PAGE_SIZE, page_token, ..Default::default() };
        let page = visit.data().list(visit.call.request(request)).await?.into_inner();
        objects.extend(page.files.into_iter().map(|file| Object::new(file.name, file.bytes)));
        if objects.len() > max_files {
            return Err(Mistake::TooManyFiles.into());
        }

        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(objects);
        }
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
