//! What every handler needs of the replicated log: to confirm leadership, to propose a command, and to read the state.

use std::sync::Arc;

use futures_util::FutureExt as _;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use prost::Message as _;

use super::accounts_copy::{self, AccountsCopy};
use super::driver::Driver;
use super::error::{refused, unexpected_reply};
use super::{ApiError, Code, ELECTION_WAIT, Log, MasterEnv};
use crate::control::accounts::Access;
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::rpc::CallError;

/// Reads and changes the replicated state, and keeps the leader's view up to date with the changes.
pub(super) struct Consensus<E: MasterEnv> {
    env: E,
    log: Log<E>,
    driver: Arc<Driver<E>>,
    accounts_copy: AccountsCopy<E>,
}

impl<E: MasterEnv> Consensus<E> {
    pub(super) fn new(env: E, log: Log<E>, driver: Arc<Driver<E>>) -> Self {
        let accounts_copy = AccountsCopy::new(env.clone(), log.clone());
        Self { env, log, driver, accounts_copy }
    }

    pub(super) fn accounts_copy(&self) -> &AccountsCopy<E> {
        &self.accounts_copy
    }

    /// Confirms with a quorum that this node is the leader, and brings its in-memory view up to date with every command
    /// acknowledged before this call.
    pub(super) async fn confirm(&self) -> Result<(), ApiError> {
        self.log.wait_for_leader(knob!(ELECTION_WAIT, 0, 1000)).await;
        match self.log.read(|_| ()).await {
            Ok(()) => {
                self.driver.handle_applied();
                Ok(())
            }
            Err(gristmill_raft::Error::NotLeader { leader }) => {
                Err(ApiError::NotLeader { leader: leader.map(|peer| peer.address) })
            }
            Err(e) => Err(refused(Code::Unavailable, e.to_string(), "try again")),
        }
    }

    /// Proposes a command for a client or a worker, and returns its outcome.
    pub(super) async fn propose(&self, who: &Principal, action: Action) -> Result<Outcome, CallError> {
        use gristmill_raft::Error::{NotLeader, Refused};

        let command = self.command(who, action)?;
        let reply = match self.log.propose(command.encode_to_vec()).await {
            Ok(reply) => reply,
            Err(NotLeader { leader }) => {
                return Err(CallError::NotLeader { leader: leader.map(|peer| peer.address) });
            }
            Err(Refused(why)) => return Err(CallError::Refused(why)),
            Err(e) => return Err(CallError::Unknown(e.to_string())),
        };
        self.env.committed(&command);
        self.driver.handle_applied();

        let outcome = wire::Reply::decode(reply).ok().and_then(|reply| reply.outcome);
        let outcome = outcome.ok_or_else(|| CallError::Unknown("cannot decode the reply to the command".into()))?;
        if command.action.is_some_and(|action| accounts_copy::is_needed_after(&action, &outcome)) {
            self.accounts_copy.save_change().boxed().await;
        }
        Ok(outcome)
    }

    /// Applies a command to a clone of the state, and returns that clone. Fails if the state would reject the command.
    pub(super) fn rehearse(&self, who: &Principal, action: Action) -> Result<State, ApiError> {
        let command = self.command(who, action)?.encode_to_vec();
        let mut state = self.state();
        let applied = state.apply(state.applied() + 1, &command).map_err(|_| unexpected_reply())?;
        match applied.reply.outcome {
            Some(Outcome::Refused(refusal)) => Err(refusal.into()),
            _ => Ok(state),
        }
    }

    /// Builds a command. Fails if it needs a higher feature level than the cluster has.
    fn command(&self, who: &Principal, action: Action) -> Result<wire::Command, CallError> {
        let state = self.state();
        let is_part_of_upgrade = matches!(action, Action::RemoveWorker(_) | Action::RaiseLevel(_));
        if super::level::is_outdated(&state, &self.env) && !is_part_of_upgrade {
            // The leader is about to raise the level, so the caller should try again as it does during an election.
            return Err(self.not_leader());
        }

        let now_ms = self.env.wall_ms();
        let level = crate::control::apply::level(&action);
        let lowest_level = 1;
        let cluster_level = state.level().max(lowest_level);
        if level > cluster_level {
            let why = format!("this needs feature level {level}, which the cluster gets once all masters are upgraded");
            return Err(CallError::Refused(why));
        }

        Ok(wire::Command {
            now_ms,
            principal: who.name.to_string(),
            level,
            session: who.session,
            from: who.from.to_string(),
            account: who.is_account(),
            action: Some(action),
        })
    }

    /// Proposes a command, and fails unless the state accepts it.
    pub(super) async fn propose_accepted(&self, who: &Principal, action: Action) -> Result<(), ApiError> {
        match self.propose(who, action).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            Outcome::Accepted(_) => Ok(()),
            _ => Err(unexpected_reply()),
        }
    }

    /// Index up to which a master must apply the log to see every change acknowledged before this call.
    pub(super) async fn read_index(&self) -> Result<u64, CallError> {
        match self.log.read(|replica| replica.state.applied()).await {
            Ok(index) => Ok(index),
            Err(gristmill_raft::Error::NotLeader { leader }) => {
                Err(CallError::NotLeader { leader: leader.map(|peer| peer.address) })
            }
            Err(e) => Err(CallError::Unknown(e.to_string())),
        }
    }

    pub(super) fn not_leader(&self) -> CallError {
        let leadership = self.log.leadership();
        if leadership.here {
            return CallError::NotLeader { leader: None };
        }

        CallError::NotLeader { leader: leadership.leader.map(|peer| peer.address) }
    }

    /// Whether this node may act as the leader: a quorum has confirmed it recently.
    pub(super) fn has_quorum(&self) -> bool {
        self.log.has_quorum()
    }

    /// The state on this node, which may be out of date.
    pub(super) fn state(&self) -> State {
        self.log.read_stale(|replica| replica.state.clone())
    }

    /// Reads the users, roles and sessions on this node, which may be out of date.
    pub(super) fn access<T>(&self, read: impl FnOnce(&Access) -> T) -> T {
        self.log.read_stale(|replica| read(replica.state.access()))
    }

    /// Whether a session belongs to a machine token.
    pub(super) fn is_token(&self, session: u64) -> bool {
        self.access(|access| access.session(session).is_some_and(|session| session.token))
    }

    /// See [`cluster_time_ms`].
    pub(super) fn time_ms(&self) -> u64 {
        cluster_time_ms(&self.env, &self.log)
    }
}

/// The current time: the later of this machine's clock and the highest timestamp in the replicated log.
pub(super) fn cluster_time_ms<E: MasterEnv>(env: &E, log: &Log<E>) -> u64 {
    let state_ms = log.read_stale(|replica| replica.state.now_ms());
    env.wall_ms().max(state_ms)
}
