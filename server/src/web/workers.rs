//! Fetches workers and their pools, and handles the forms that change them.

use axum::extract::Request;
use axum::response::Response;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::Status;

use super::actions::fields;
use super::live::{Snapshot, SnapshotFuture, Subject};
use super::redirect;
use super::session::Visit;
use crate::ui::cluster;

pub(super) struct Workers(pub(super) Visit);

impl Subject for Workers {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let Self(visit) = self;
            let request = visit.call.request(api::WorkersRequest {});
            let workers = visit.cluster().workers(request).await?.into_inner();
            // The call fails if the masters manage no worker pools.
            let pools = visit.pools().list(visit.call.request(api::ListPoolsRequest {})).await;
            let pools = pools.map(|found| found.into_inner().pools).unwrap_or_default();
            Ok(Snapshot::of(cluster::workers(&workers.workers, &pools, &visit.visitor)))
        })
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Sizes {
    min: u32,
    max: u32,
    count: u32,
}

pub(super) async fn post(visit: &Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let call = &visit.call;
    match parts {
        ["workers", worker, "drain"] => {
            let request = api::DrainRequest { worker: worker.to_string() };
            visit.cluster().drain(call.request(request)).await?;
            Ok(redirect("/ui/workers"))
        }
        ["workers", worker, "remove"] => {
            let request = api::RemoveWorkerRequest { worker: worker.to_string() };
            visit.pools().remove(call.request(request)).await?;
            Ok(redirect("/ui/workers"))
        }
        ["pools", pool, action @ ("set" | "add")] => {
            let Sizes { min, max, count } = fields(request).await?;
            let pool = pool.to_string();
            if *action == "add" {
                let request = api::AddWorkersRequest { pool, count };
                visit.pools().add(call.request(request)).await?;
            } else {
                let request = api::SetPoolRequest { name: pool, min: Some(min), max: Some(max), ..Default::default() };
                visit.pools().set(call.request(request)).await?;
            }
            Ok(redirect("/ui/workers"))
        }
        _ => Err(Status::not_found("there is no form at this address")),
    }
}
