//! The gRPC service for calls between masters, other than Raft's own.
//!
//! It reports the master's feature level and its read index (the log index that a follower must apply to be up to
//! date). It also accepts entries for the audit log.

use gristmill_cluster::node::master::MasterNode;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::masters_server::{Masters, MastersServer};
use tonic::{Request, Response, Status};

use super::services::call_status;
use crate::world::World;

/// A master's implementation of the `Masters` service.
pub(crate) struct MastersService {
    /// Highest feature level whose commands this master understands.
    level: u32,
    node: MasterNode<World>,
}

/// Creates the service of a master with this feature level.
pub(crate) fn service(level: u32, node: MasterNode<World>) -> MastersServer<MastersService> {
    MastersServer::new(MastersService { level, node })
}

impl Masters for MastersService {
    async fn level(&self, _: Request<wire::LevelRequest>) -> Result<Response<wire::LevelAnswer>, Status> {
        Ok(Response::new(wire::LevelAnswer { level: self.level }))
    }

    async fn read_index(&self, _: Request<wire::ReadIndexRequest>) -> Result<Response<wire::ReadIndexAnswer>, Status> {
        let index = self.node.read_index().await.map_err(call_status)?;
        Ok(Response::new(wire::ReadIndexAnswer { index }))
    }

    async fn audit(&self, request: Request<wire::NoteAudit>) -> Result<Response<wire::AuditAnswer>, Status> {
        self.node.note_audit(request.into_inner()).await.map_err(call_status)?;
        Ok(Response::new(wire::AuditAnswer {}))
    }
}
