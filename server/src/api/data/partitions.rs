//! Drops a partition of a table for `Data.Remove`, by the same job that `gristmill table drop` submits.

use std::time::Duration;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::store::Name;
use gristmill_engine::registry::CARE_APP;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_server::Jobs as _;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

use super::Service;
use crate::api::guard::Call;
use crate::net::grpc_status;

/// How long a call without a deadline waits for the job.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);

/// The job that compacts a table, or with a flag such as `--drop=day=1` drops some of its rows.
pub fn care_job(table: &str, mut flags: Vec<String>) -> api::JobSpec {
    flags.push(format!("--table={table}"));
    api::JobSpec {
        app: Some(api::App { name: CARE_APP.into(), arguments: flags, ..Default::default() }),
        inputs: vec![format!("{table}/")],
        output: table.into(),
        append: true,
        ..Default::default()
    }
}

/// Whether a submission is a [`care_job`]. It adds no rows, so a user whose quota is used up may make it.
pub(crate) fn is_care_job(request: &api::SubmitRequest) -> bool {
    let Some(spec) = &request.spec else { return false };
    spec.then.is_none() && spec.app.as_ref().is_some_and(|app| app.name == CARE_APP)
}

type Removal = Request<api::RemoveDataRequest>;

impl Service {
    /// Drops the folder `name` if it has parts that a table lists. Returns the number of these parts.
    pub(super) async fn drop_partition(&self, removal: &Removal, who: &Principal, name: &Name) -> Result<u64, Status> {
        let Some(output) = self.data.output_around(who, name).await? else { return Ok(0) };
        let path = output.path_of(name);
        let parts = output.table.parts_below(&format!("{path}/")).count() as u64;
        if parts == 0 {
            return Ok(0);
        }

        let spec = care_job(output.folder.as_str(), vec![format!("--drop={path}")]);
        drop(output);
        let submission = api::SubmitRequest { key: format!("{:032x}", rand::random::<u128>()), spec: Some(spec) };
        let submitted = self.master.submit(further_call(removal, "/gristmill.v1.Jobs/Submit", submission)).await?;
        let job = submitted.into_inner().job;

        let wait = grpc_status::deadline(removal.metadata().as_ref()).unwrap_or(DEFAULT_WAIT);
        let late = |_| Status::deadline_exceeded(format!("job {job} will drop {name}, but has not ended yet"));
        let ended = timeout(wait, self.final_status(removal, &job)).await.map_err(late)??;
        let why = match ended.state() {
            api::JobState::Completed => return Ok(parts),
            api::JobState::Cancelled => "it was cancelled".into(),
            _ => ended.error.unwrap_or_default().message,
        };
        Err(Status::failed_precondition(format!("job {job} did not drop {name}: {why}")))
    }

    async fn final_status(&self, removal: &Removal, job: &str) -> Result<api::JobStatus, Status> {
        let watch = further_call(removal, "/gristmill.v1.Jobs/Watch", api::WatchJobRequest { job: job.into() });
        let mut statuses = self.master.watch(watch).await?.into_inner();
        let mut last = api::JobStatus::default();
        while let Some(status) = statuses.next().await {
            last = status?;
        }
        Ok(last)
    }
}

/// Another call of the same caller. It skips the guard, because both calls check their rights themselves.
fn further_call<T>(removal: &Removal, path: &'static str, message: T) -> Request<T> {
    let mut request = Request::from_parts(removal.metadata().clone(), removal.extensions().clone(), message);
    request.extensions_mut().insert(Call(PathAndQuery::from_static(path)));
    request
}
