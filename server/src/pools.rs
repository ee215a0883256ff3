//! Connects a leading master to Kubernetes: worker pools as pods, and jobs as MapReduceJob objects.
//!
//! The leader decides which pods it needs, and `gristmill-k8s` creates them. That crate's operator watches
//! MapReduceJobs. This module submits their jobs as one configured user of the cluster, with that user's rights, files
//! and quota.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::control::rights::{ANONYMOUS, Principal, Right, Rights, built_in, outline};
use gristmill_cluster::node::env::{Env as _, Note};
use gristmill_cluster::node::master::{ApiError, Code as Kind, MasterNode};
use gristmill_cluster::node::pods::Pods;
use gristmill_k8s::client;
use gristmill_k8s::operator::{self, Jobs, Refused, Settings};
use gristmill_k8s::pods::{self as launcher, Launcher};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::apps_server::Apps as _;
use tokio::task::JoinHandle;
use tonic::{Code, Request, Status};

use super::world::World;
use crate::api::apps::Apps;
use crate::api::data::Data;
use crate::api::services::api_status;
use crate::net::grpc_status;

/// Environment variable with the name of the pod that this process runs in.
const POD_NAME: &str = "POD_NAME";
/// Pause after an error before MapReduceJobs are watched again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Interval for polling the id of a new cluster. The first leader takes office before the id is committed.
const CLUSTER_ID_PAUSE: Duration = Duration::from_millis(50);

/// A master's settings for Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Namespace of all objects. Defaults to the namespace of this pod or of the kubeconfig file.
    pub namespace: Option<String>,
    /// Prefix of pod names.
    pub prefix: String,
    /// Folder with one file per worker pool. If unset, no pods are created.
    pub pools: Option<PathBuf>,
    /// Owner of the pods: when it is deleted, Kubernetes also deletes the pods.
    pub owner: Option<Owner>,
    /// The user that the jobs of MapReduceJobs are submitted as. If unset, MapReduceJobs are ignored.
    pub operator: Option<String>,
}

/// A Kubernetes object in the same namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// Kind of the object, such as "StatefulSet".
    pub kind: String,
    pub name: String,
}

/// Why a master cannot use Kubernetes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Kubernetes client cannot be configured.
    #[error("cannot connect to Kubernetes, for worker pools and MapReduceJobs: {0}")]
    Client(#[from] client::Error),
    /// The options for pods are invalid.
    #[error(transparent)]
    Pods(#[from] launcher::Error),
}

/// A master's configured access to Kubernetes.
pub(super) struct Kubernetes {
    namespace: String,
    /// Name of the pod that this process runs in.
    pod: Option<String>,
    pods: Option<Arc<dyn Pods>>,
    /// The user that the jobs of MapReduceJobs are submitted as.
    user: Option<String>,
    world: World,
}

impl Kubernetes {
    /// Configures the client, from the pod that this process runs in or from a kubeconfig file. Sends no request yet.
    ///
    /// # Errors
    /// No configuration has the address of an API server, or the options for pods are invalid.
    pub(super) async fn connect(config: Config, world: &World) -> Result<Self, Error> {
        let client = client::connect().await?;
        let namespace = config.namespace.unwrap_or_else(|| client.default_namespace().to_string());
        let pod = std::env::var(POD_NAME).ok().filter(|name| !name.is_empty());
        let options = config.pools.map(|folder| launcher::Options {
            namespace: namespace.clone(),
            prefix: config.prefix,
            folder,
            owner: config.owner.map(|owner| (owner.kind, owner.name)),
            pod: pod.clone(),
        });

        let pods = match options {
            Some(options) => Some(Launcher::new(client, options)? as Arc<dyn Pods>),
            None => None,
        };
        Ok(Self { namespace, pod, pods, user: config.operator, world: world.clone() })
    }

    /// Returns the launcher for the pods of worker pools, or `None` if no folder of pools is configured.
    pub(super) fn pods(&self) -> Option<Arc<dyn Pods>> {
        self.pods.clone()
    }

    /// Starts a task that runs the operator whenever this node is the leader, until the node stops or the task is
    /// aborted. `None` if no user is configured for submitting jobs.
    pub(super) fn operate(
        self,
        node: &MasterNode<World>,
        files: &Data,
        apps: &Apps,
        login: bool,
    ) -> Option<JoinHandle<()>> {
        let configured_user = self.user?;
        let user = if login { configured_user } else { ANONYMOUS.to_string() };
        let submitter = JobSubmitter {
            node: node.clone(),
            files: files.clone(),
            apps: apps.clone(),
            world: self.world,
            user,
            login,
        };

        let settings = Settings { instance: self.pod, ..Settings::default() };
        let operating = operate_while_leader(Arc::new(submitter), self.namespace, settings);
        Some(tokio::spawn(operating))
    }
}

/// Runs the operator during each term in which this node is the leader.
async fn operate_while_leader(submitter: Arc<JobSubmitter>, namespace: String, settings: Settings) {
    let mut watch = submitter.node.log().watch();
    let mut leadership = watch.changed().await;
    while let Some(current) = leadership {
        if !current.here {
            leadership = watch.changed().await;
            continue;
        }

        let deposed = async {
            loop {
                let next = watch.changed().await;
                let still_leads = next.as_ref().is_some_and(|next| next.here && next.term == current.term);
                if !still_leads {
                    break next;
                }
            }
        };

        // When this node is deposed, drop the operator at once. The next leader repeats any unfinished work.
        leadership = tokio::select! {
            next = deposed => next,
            () = run_operator(&submitter, &namespace, &settings, current.term) => None,
        };
    }
}

/// Runs the operator until this future is dropped.
async fn run_operator(submitter: &Arc<JobSubmitter>, namespace: &str, settings: &Settings, term: u64) {
    loop {
        // The id goes into the status of every object, so that a new cluster does not mistake an old cluster's terms for
        // its own.
        let Some(cluster) = submitter.node.cluster() else {
            tokio::time::sleep(CLUSTER_ID_PAUSE).await;
            continue;
        };

        // Create a new client on each attempt, in case credential files have appeared since the previous attempt.
        match client::connect().await {
            Ok(client) => {
                let jobs = submitter.clone() as Arc<dyn Jobs>;
                let forever = std::future::pending();
                let cluster = format!("{cluster:016x}");
                operator::run(client, namespace, jobs, term, Settings { cluster, ..settings.clone() }, forever).await;
            }
            Err(e) => submitter.noted(&format!("cannot watch MapReduceJobs: {e}")),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Submits the jobs of the operator to this cluster.
struct JobSubmitter {
    node: MasterNode<World>,
    files: Data,
    apps: Apps,
    world: World,
    /// The user who submits the jobs.
    user: String,
    /// Whether users must log in. If false, jobs are submitted as the anonymous user.
    login: bool,
}

/// The future that the methods of `Jobs` return to the operator.
type Answer<'s, T> = Pin<Box<dyn Future<Output = Result<T, Refused>> + Send + 's>>;

impl JobSubmitter {
    /// Looks up the submitting user, with their current role and rights. Ignores a pending password change, because the
    /// operator does not log in.
    async fn user(&self) -> Result<Principal, Status> {
        if !self.login {
            return Ok(Principal::anonymous());
        }

        let request = api::ListUsersRequest { name: self.user.clone(), ..Default::default() };
        let response = self.node.users(&request).await.map_err(api_status)?;
        let found = response.users.into_iter().next();
        let missing = |problem: &str, command: &str| {
            let message = format!("user {}, who submits the jobs of MapReduceJobs, {problem}", self.user);
            let next_step = format!("run `gristmill user {command}`");
            api_status(ApiError::Refused {
                code: Kind::Unavailable,
                message: message.into(),
                next_step: next_step.into(),
            })
        };

        let user = found.ok_or_else(|| missing("does not exist", &format!("add {} --role user", self.user)))?;
        if user.disabled {
            return Err(missing("is disabled", &format!("enable {}", self.user)));
        }

        let rights = match built_in(&user.role) {
            Some(rights) => rights,
            None => {
                let roles = self.node.roles().await.map_err(api_status)?.roles;
                let role = roles.into_iter().find(|role| role.name == user.role).unwrap_or_default();
                Rights::of(role.rights.iter().map(String::as_str)).unwrap_or_default()
            }
        };
        Ok(Principal { prefix: user.prefix.as_str().into(), ..Principal::with(&user.name, &user.role, rights) })
    }

    /// The principal that looks up and cancels jobs. It can access only the submitting user's own jobs, because anybody
    /// who can edit an object's status can write any job id into it. It does not require the user to exist, because the
    /// deletion of an object blocks until its job is cancelled.
    fn owner(&self) -> Principal {
        let no_role = "";
        let rights = Rights::from_slice(&[Right::JobsRead, Right::JobsCancel]);
        Principal::with(&self.user, no_role, rights)
    }

    async fn submit_job(&self, key: &str, mut spec: api::JobSpec) -> Result<String, Status> {
        // If a job was already submitted with this key, return it. Submitting again could produce a different spec,
        // because an app without a version may resolve to a newer version by then.
        if let Some(job) = self.node.job_of_key(&self.owner(), key).await.map_err(api_status)? {
            return Ok(job);
        }

        let who = self.user().await?;
        let pushed_app = spec.app.take_if(|app| !app.pushed.is_empty());
        if let Some(app) = pushed_app {
            spec.app = Some(self.resolve_pushed_app(&who, app).await?);
        }

        let quota = self.node.who_am_i(&who).quota.unwrap_or_default();
        self.files.has_room(&who, quota).await?;
        let request = api::SubmitRequest { key: key.into(), spec: Some(spec) };
        let response = self.node.submit(&who, request).await.map_err(api_status)?;
        Ok(response.job)
    }

    /// Resolves a pushed app's name and version, and appends the job's arguments to those stored with the app.
    async fn resolve_pushed_app(&self, who: &Principal, app: api::App) -> Result<api::App, Status> {
        let (name, version) = app.pushed.split_once('@').unwrap_or((app.pushed.as_str(), "0"));
        let invalid =
            || Status::invalid_argument(format!("{:?} is not a valid app; write NAME or NAME@VERSION", app.pushed));
        let version = version.parse::<u32>().map_err(|_| invalid())?;
        let mut request =
            Request::new(api::ListAppsRequest { name: name.into(), version, newest: true, ..Default::default() });
        request.extensions_mut().insert(who.clone());
        let response = self.apps.list(request).await?.into_inner();
        let found = response.apps.into_iter().next();
        let found = found.ok_or_else(|| Status::not_found(format!("app {} does not exist", app.pushed)))?;
        let stored = found.app.unwrap_or_default();
        let arguments = stored.arguments.into_iter().chain(app.arguments).collect();
        Ok(api::App { arguments, pushed: format!("{}@{}", found.name, found.version), ..stored })
    }
}

impl Jobs for JobSubmitter {
    fn submit<'s>(&'s self, key: &'s str, spec: api::JobSpec, _: &'s operator::Owner) -> Answer<'s, String> {
        Box::pin(async move { self.submit_job(key, spec).await.map_err(|status| refused(&status)) })
    }

    fn find<'s>(&'s self, key: &'s str, _: &'s operator::Owner) -> Answer<'s, Option<String>> {
        Box::pin(async move {
            let found = self.node.job_of_key(&self.owner(), key).await;
            found.map_err(|e| refused(&api_status(e)))
        })
    }

    fn status<'s>(&'s self, job: &'s str) -> Answer<'s, Option<api::JobStatus>> {
        Box::pin(async move {
            match self.node.job(&self.owner(), job).await {
                Ok(status) => Ok(Some(for_kubernetes(status))),
                Err(ApiError::Refused { code: Kind::NotFound, .. }) => Ok(None),
                Err(e) => Err(refused(&api_status(e))),
            }
        })
    }

    fn cancel<'s>(&'s self, job: &'s str, why: &'s str) -> Answer<'s, ()> {
        Box::pin(async move {
            match self.node.cancel(&self.owner(), job, why.into()).await {
                Ok(_) | Err(ApiError::Refused { code: Kind::NotFound | Kind::State, .. }) => Ok(()),
                Err(e) => Err(refused(&api_status(e))),
            }
        })
    }

    fn noted(&self, line: &str) {
        self.world.note(Note::Trouble { what: line.into() });
    }
}

/// What the status and the events of a MapReduceJob may tell. Their readers need no right to the user's data.
fn for_kubernetes(job: api::JobStatus) -> api::JobStatus {
    // The operator recognizes its own cancellations by their reason.
    let cancellation = job.error.clone().filter(|error| error.reason() == api::job_error::Reason::Cancelled);
    let mut job = outline::status(job);
    if let Some(error) = &mut job.error {
        error.next_step = format!("see `gristmill job show {}`", job.id);
    }
    api::JobStatus { error: cancellation.or(job.error), ..job }
}

/// Converts a gRPC status to the operator's error, which has a reason and says whether a retry can succeed.
fn refused(status: &Status) -> Refused {
    let (retry, reason) = match status.code() {
        Code::InvalidArgument => (false, "Invalid"),
        Code::NotFound => (false, "NotFound"),
        Code::PermissionDenied | Code::Unauthenticated => (false, "Denied"),
        _ if grpc_status::output_exists(status) => (false, "OutputExists"),
        // Another job has reserved the output, and may release it.
        Code::AlreadyExists => (true, "OutputTaken"),
        Code::ResourceExhausted => (true, "LimitReached"),
        Code::FailedPrecondition => (true, "NotPossibleNow"),
        Code::Aborted => (true, "NotLeading"),
        Code::Unavailable => (true, "Unavailable"),
        _ => (true, "Unknown"),
    };
    Refused { retry, reason: reason.into(), message: status.message().into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_sees_progress_and_the_kind_of_a_failure_but_no_record() {
        let reason = api::job_error::Reason::TaskFailed.into();
        let error = api::JobError {
            reason,
            message: "KeyError: secret".into(),
            next_step: "remove secret".into(),
            ..Default::default()
        };
        let maps = Some(api::TaskCounts { total: 4, done: 3, failures: 1, ..Default::default() });
        let waits = "pool cpu: a pod waits: Unschedulable";
        let notices = vec![waits.into(), "retrying: cannot list t/key=secret/".into()];
        let job = api::JobStatus { id: "j-1".into(), error: Some(error), maps, notices, ..Default::default() };

        let shown = for_kubernetes(job);
        let next_step = "see `gristmill job show j-1`".into();
        assert_eq!(
            shown.error,
            Some(api::JobError { reason, message: "a task failed".into(), next_step, ..Default::default() })
        );
        assert_eq!(shown.notices, [waits, "retrying: (withheld)"]);
        assert_eq!(shown.maps, maps);
    }

    #[test]
    fn the_operator_sees_why_a_job_was_cancelled() {
        let reason = api::job_error::Reason::Cancelled.into();
        let message = "cancelled by kubernetes: its MapReduceJob was suspended".into();
        let error = Some(api::JobError { reason, message, next_step: String::new(), ..Default::default() });
        let job = api::JobStatus { error: error.clone(), ..Default::default() };
        assert_eq!(for_kubernetes(job).error, error);
    }

    #[test]
    fn only_temporary_refusals_are_retried() {
        let of = |code: Kind| {
            let no = ApiError::Refused { code, message: "what".into(), next_step: "do".into() };
            let refused = refused(&api_status(no));
            assert_eq!(refused.message, "what; do");
            (refused.retry, refused.reason)
        };
        for (code, retry, reason) in [
            (Kind::Invalid, false, "Invalid"),
            (Kind::NotFound, false, "NotFound"),
            (Kind::Denied, false, "Denied"),
            (Kind::Unauthenticated, false, "Denied"),
            (Kind::Output, false, "OutputExists"),
            (Kind::Conflict, true, "OutputTaken"),
            (Kind::Limit, true, "LimitReached"),
            (Kind::State, true, "NotPossibleNow"),
            (Kind::Unavailable, true, "Unavailable"),
            (Kind::Unknown, true, "Unknown"),
        ] {
            assert_eq!(of(code), (retry, reason.to_string()), "{code:?}");
        }
        let elsewhere = refused(&api_status(ApiError::NotLeader { leader: None }));
        assert!(elsewhere.retry && elsewhere.reason == "NotLeading", "{elsewhere:?}");
    }
}
