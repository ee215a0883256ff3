//! Finds the page, or the updates of an open page, that an address names.

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use serde::Deserialize;
use tonic::Status;

use super::cluster::Cluster;
use super::job::{Attempts, OneJob, Table};
use super::jobs::AllJobs;
use super::live::{Subject, Unchanging, visitor_stream};
use super::log::Log;
use super::session::Visit;
use super::workers::Workers;
use super::{as_file, data, document, download, forwarded, job, password, query, redirect, submit, users};
use crate::ui::jobs::short_id;
use crate::ui::submit::Form;
use crate::ui::{Page, access, encoded};

/// Query parameters of a page's URL.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PageQuery {
    /// Name of a folder.
    below: String,
    task: String,
    part: Option<u32>,
    next: String,
    /// Heading of the column by which a table is sorted.
    by: String,
}

pub(super) async fn get(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let params: PageQuery = query(&request)?;
    if let ["live", parts @ ..] = parts {
        let subject: Box<dyn Subject> = match parts {
            ["login"] => Box::new(Unchanging),
            _ => live_page(visit.clone(), parts, &request)?.subject,
        };
        return Ok(visitor_stream(subject, visit));
    }

    if let ["jobs", id] = parts
        && let Ok(number) = id.parse()
    {
        return Ok(redirect(&format!("/ui/jobs/{}", visit.web.job_id(number))));
    }

    let visitor = visit.visitor.clone();
    let fixed = |title: &str, tab, sections| Ok(document(&Page::fixed(title, tab, sections), &visitor));
    let first_tab = visitor.tabs().next().map(|tab| tab.path);
    match parts {
        [] if first_tab != Some("/ui/") => match first_tab {
            Some(path) => Ok(redirect(path)),
            None => fixed("Welcome", Page::NO_TAB, access::no_pages(&visitor)),
        },
        ["submit"] if !visitor.may("jobs.submit") => {
            Err(Status::permission_denied("submitting jobs needs the right jobs.submit"))
        }
        ["submit"] => {
            let form = Form { inputs: data::folder_name(&params.below), ..Form::default() };
            submit::form(&visit, &form, None).await
        }
        ["password"] => fixed("Password", Page::NO_TAB, access::password(&visitor, visit.must_change, None)),
        ["users"] => users::page(&visit).await,
        ["users", name, "password"] => password::page(&visit, name, request.into_parts().0.headers).await,
        ["data", parts @ ..] => data::get(&visit, parts, query(&request)?).await,
        ["jobs", id, "result"] => download::result(&visit, id, params.part).await,
        ["jobs", id, "events"] => {
            let address = format!("/v1/jobs/{}/events", encoded(id));
            let events = forwarded(&visit, Method::GET, &address, Body::empty()).await?;
            Ok(as_file(events, &format!("{id}-events.jsonl")))
        }
        ["jobs", id, "report"] => job::report(&visit, id).await,
        _ => {
            let path = parts.iter().map(|part| encoded(part)).collect::<Vec<_>>().join("/");
            let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
            let LivePage { title, tab, mut subject } = live_page(visit, parts, &request)?;
            let snapshot = subject.snapshot().await?;
            let live = Some(format!("/ui/live/{path}{query}"));
            Ok(document(&Page { title, tab, live, sections: snapshot.sections }, &visitor))
        }
    }
}

/// A page that changes while it is open.
struct LivePage {
    title: String,
    /// Path of the page's entry in the navigation.
    tab: &'static str,
    subject: Box<dyn Subject>,
}

impl LivePage {
    fn new(title: String, tab: &'static str, subject: impl Subject + 'static) -> Self {
        Self { title, tab, subject: Box::new(subject) }
    }
}

/// Finds the live page at this path.
fn live_page(visit: Visit, parts: &[&str], request: &Request) -> Result<LivePage, Status> {
    match parts {
        [] => {
            let wanted = query(request)?;
            Ok(LivePage::new("Jobs".into(), "/ui/", AllJobs { visit, wanted }))
        }
        ["jobs", id] => {
            let title = format!("Job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", OneJob::new(visit, id)))
        }
        ["jobs", id, "tasks"] => {
            let by = query::<PageQuery>(request)?.by;
            let title = format!("Tasks of job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", Attempts::new(visit, id, Table::Tasks { by })))
        }
        ["jobs", id, "segments"] => {
            let title = format!("Segments of job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", Attempts::new(visit, id, Table::Segments)))
        }
        ["jobs", id, "log"] => {
            let task = query::<PageQuery>(request)?.task;
            let title = format!("Logs of job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", Log { visit, job: id.to_string(), task }))
        }
        ["workers"] => Ok(LivePage::new("Workers".into(), "/ui/workers", Workers(visit))),
        ["cluster"] => Ok(LivePage::new("Cluster".into(), "/ui/cluster", Cluster(visit))),
        _ => Err(Status::not_found("there is no page at this address")),
    }
}
