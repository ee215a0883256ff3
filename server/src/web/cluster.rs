//! Fetches the state of the masters.

use gristmill_proto::v1 as api;

use super::live::{Snapshot, SnapshotFuture, Subject};
use super::outage::Outage;
use super::session::Visit;
use crate::ui::{Sections, cluster, outage};

pub(super) struct Cluster(pub(super) Visit);

impl Subject for Cluster {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let Self(visit) = self;
            let request = visit.call.request(api::StatusRequest {});
            let status = visit.cluster().status(request).await?.into_inner();
            Ok(Snapshot::of(cluster::cluster(&status)))
        })
    }

    fn during_outage(&self, masters: &Outage) -> Sections {
        let Self(visit) = self;
        if !visit.visitor.may("cluster.read") {
            return Vec::new();
        }
        outage::masters(&masters.answering, &masters.silent)
    }
}
