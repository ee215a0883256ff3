//! Fetches the beginning of a job's result.

use gristmill_proto::v1 as api;
use tonic::Code;

use super::session::Visit;
use super::table;
use crate::trace::records::is_temporary;
use crate::ui::job::Preview;

/// The first rows of a result, or why the user cannot get it. `None` if there is nothing to show.
pub(super) async fn preview(visit: &Visit, job: &api::JobStatus) -> Option<Preview> {
    let output = &job.spec.as_ref()?.output;
    if is_temporary(output) || !job.parent.is_empty() {
        return None;
    }

    // This call knows whether the user may have the result, and whether the output is still this job's.
    let request = visit.call.request(api::ResultRequest { job: job.id.clone(), part: None });
    if let Err(status) = visit.jobs().result(request).await {
        let is_refusal = matches!(status.code(), Code::NotFound | Code::PermissionDenied);
        return is_refusal.then(|| Preview::Refused(status.message().into()));
    }

    let folder = format!("{output}/");
    let table = table::manifest(visit, &folder).await?;
    let glimpse = table::glimpse(visit, &folder, &table).await;
    match glimpse {
        Ok(glimpse) if glimpse.rows.is_empty() => None,
        Ok(glimpse) if table::format_of(&table).is_none() => {
            let lines = glimpse.rows.into_iter().flatten().flatten();
            Some(Preview::Lines(lines.map(|line| line + "\n").collect()))
        }
        glimpse => Some(Preview::Rows(glimpse)),
    }
}
