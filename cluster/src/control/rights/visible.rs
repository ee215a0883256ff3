//! Decides what a caller sees of whatever a user's code or data can have shaped: messages, logs, flags, names of files,
//! counters and keys. The right to see a job or an app does not include these. They need the right to the user's data.
//!
//! Every answer that contains a job, an event, an app or an audit event passes through here, so gRPC, the JSON routes
//! and the pages agree. A caller without the right gets an [`outline`].

use gristmill_proto::v1 as api;

use super::{Principal, Right, outline};

/// Whether `who` may see what the code and data of `owner` have shaped, including results and logs.
pub(crate) fn has_data_right(who: &Principal, owner: &str) -> bool {
    who.may(Right::JobsRead, Right::DataReadAny, owner)
}

/// What `who` sees of a job.
pub fn status(who: &Principal, job: api::JobStatus) -> api::JobStatus {
    if has_data_right(who, &job.principal) { job } else { outline::status(job) }
}

/// What `who` sees of the events of a job of `owner`.
pub fn events(who: &Principal, owner: &str, events: Vec<api::JobEvent>) -> Vec<api::JobEvent> {
    if has_data_right(who, owner) {
        return events;
    }
    events.into_iter().map(outline::event).collect()
}

/// What `who` sees of a pushed app that `who` may list. A submission repeats the app's flags and the digests of its
/// files, so a caller who may run the app gets them too.
pub fn pushed_app(who: &Principal, pushed: api::PushedApp) -> api::PushedApp {
    let is_owner = *who.name == pushed.owner;
    let may_run = who.rights.has(Right::JobsSubmit);
    if is_owner || may_run || has_data_right(who, &pushed.owner) {
        return pushed;
    }
    outline::pushed_app(pushed)
}

/// What `who` sees of an event of the audit log.
pub(crate) fn audit_event(who: &Principal, event: api::AuditEvent) -> api::AuditEvent {
    if has_data_right(who, &event.user) { event } else { outline::audit_event(event) }
}
