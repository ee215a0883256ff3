//! Passes the requests of `gristmill.v1` to a master, as the guard and the services of a real server do. Each accepted
//! request records the coverage marks for its call and its fields.

use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gristmill_cluster::control::rights::{self, Caller, Principal};
use gristmill_cluster::node::master::{ApiError, Code, MasterNode};
use gristmill_proto::v1::*;
use openraft_rt::AsyncRuntime as _;
use prost::Message;

use crate::marks::uses;
use crate::runtime::SimRuntime;
use crate::world::World;

/// How long a user waits for the end of a job in one call.
const WATCH: Duration = Duration::from_millis(300);

pub(super) type Master = MasterNode<World>;
pub(super) type Answered<A> = BoxFuture<'static, Result<A, ApiError>>;

pub(super) trait Request: Message + Clone + Debug + 'static {
    const CALL: &'static str;
    type Answer: Debug + Send + 'static;

    /// Checks the caller's rights, and answers.
    fn serve(self, master: Master, who: Principal) -> Answered<Self::Answer>;
}

/// Runs the server's permission check for a call. Fails with `Denied` if the caller may not make it.
pub(super) fn guard(call: &str, caller: &Caller) -> Result<(), ApiError> {
    let needs = rights::needs(&format!("gristmill.v1.{call}")).ok_or_else(|| "the call is not listed".to_string());
    let decided = needs.and_then(|needs| rights::decide(caller, needs).map_err(|denial| denial.to_string()));
    decided.map_err(|message| ApiError::Refused { code: Code::Denied, message: message.into(), next_step: "".into() })
}

macro_rules! requests {
    (|$master:ident, $who:ident, $request:ident| $($call:literal $message:ident -> $answer:ty = $body:expr;)+) => {
        $(impl Request for $message {
            const CALL: &'static str = $call;
            type Answer = $answer;

            fn serve(self, $master: Master, $who: Principal) -> Answered<$answer> {
                Box::pin(async move {
                    guard($call, &Caller::User($who.clone()))?;
                    let $request = self;
                    let encoded = $request.encode_to_vec();
                    $body.inspect(|_| uses::call($call, &encoded))
                })
            }
        })+
    };
}

requests! { |master, who, request|
    "Jobs/Submit" SubmitRequest -> SubmitResponse = master.submit(&who, request).await;
    "Jobs/Get" GetJobRequest -> JobStatus = master.job(&who, &request.job).await;
    "Jobs/List" ListJobsRequest -> ListJobsResponse = master.jobs(&who, &request).await;
    "Jobs/Watch" WatchJobRequest -> (bool, JobStatus) = watch(&master, &who, &request.job).await;
    "Jobs/Cancel" CancelJobRequest -> JobStatus = master.cancel(&who, &request.job, request.reason).await;
    "Jobs/Retry" RetryJobRequest -> SubmitResponse = master.retry(&who, &request.job, request.key).await;
    "Jobs/Read" ReadRequest -> ReadResponse = master.read(&who, &request).await;
    "Jobs/Logs" LogsRequest -> Vec<Vec<LogLine>> = logs(&master, &who, request).await;
    "Jobs/History" HistoryRequest -> Vec<JobEvent> = master.events(&who, &request.job, request.from_ms).await;
    "Cluster/Status" StatusRequest -> ClusterStatus = master.status().await;
    "Cluster/Workers" WorkersRequest -> WorkersResponse = master.workers().await;
    "Cluster/Drain" DrainRequest -> () = master.drain(&who, &request.worker).await;
    "Cluster/Backup" BackupRequest -> BackupInfo = master.backup(&who, request).await;
    "Cluster/Backups" BackupsRequest -> BackupsResponse = master.backups().await;
    "Pools/List" ListPoolsRequest -> Vec<Pool> = master.pools().await;
    "Pools/Set" SetPoolRequest -> Pool = master.set_pool(&who, request).await;
    "Pools/Add" AddWorkersRequest -> Pool = master.add_workers(&who, &request).await;
    "Pools/Remove" RemoveWorkerRequest -> Pool = master.remove_worker(&who, &request.worker).await;
    // Masters limit failed logins by the client's address. The user's name stands in for that address.
    "Access/Login" LoginRequest -> TokenResponse = master.login(&request.user.clone(), request).await;
    "Access/Register" RegisterRequest -> RegisterResponse = master.register_user(&request.user.clone(), request).await;
    "Access/Refresh" RefreshRequest -> TokenResponse = master.refresh(&who.name, request).await;
    "Access/Logout" LogoutRequest -> LogoutResponse = master.logout(&who, request).await;
    "Access/WhoAmI" WhoAmIRequest -> WhoAmIResponse = Ok(master.who_am_i(&who));
    "Access/ChangePassword" ChangePasswordRequest -> ChangePasswordResponse = master.change_password(&who, request).await;
    "Access/Validate" ValidateRequest -> ValidateResponse = master.validate(request).await;
    "Access/Jwks" JwksRequest -> JwksResponse = Ok(master.jwks());
    "Users/Add" AddUserRequest -> AddUserResponse = master.add_user(&who, request).await;
    "Users/List" ListUsersRequest -> ListUsersResponse = master.users(&request).await;
    "Users/Change" ChangeUserRequest -> User = master.change_user(&who, request).await;
    "Users/Remove" RemoveUserRequest -> () = master.remove_user(&who, request.name).await;
    "Users/ResetPassword" ResetPasswordRequest -> ResetPasswordResponse = master.reset_password(&who, request).await;
    "Users/Sessions" SessionsRequest -> SessionsResponse = master.sessions(&who, &request.user).await;
    "Users/EndSession" EndSessionRequest -> () = master.end_session(&who, &request.session).await;
    "Users/CreateToken" CreateTokenRequest -> CreateTokenResponse = master.create_token(&who, request).await;
    "Users/Roles" RolesRequest -> RolesResponse = master.roles().await;
    "Users/PutRole" Role -> () = master.put_role(&who, request).await;
    "Users/RemoveRole" RemoveRoleRequest -> () = master.remove_role(&who, request.name).await;
    "Users/Keys" KeysRequest -> KeysResponse = master.keys().await;
    "Users/RotateKeys" RotateKeysRequest -> RotateKeysResponse = master.rotate_keys(&who, request.at_once).await;
    "Users/Policy" PolicyRequest -> AccessPolicy = master.policy().await;
    "Users/SetPolicy" AccessPolicy -> AccessPolicy = master.set_policy(&who, request).await;
    "Users/Audit" AuditRequest -> Vec<AuditEvent> = audit(&master, &who, request.from).await;
}

/// Waits briefly for the end of a job. Returns whether the wait finished before its timeout, and the status.
async fn watch(master: &Master, who: &Principal, job: &str) -> Result<(bool, JobStatus), ApiError> {
    let has_ended = SimRuntime::timeout(WATCH, master.ended(job)).await.is_ok();
    let status = master.job(who, job).await?;
    Ok((has_ended, status))
}

/// Reads a job's log to its end. Returns one batch of lines for each read.
async fn logs(master: &Master, who: &Principal, request: LogsRequest) -> Result<Vec<Vec<LogLine>>, ApiError> {
    let status = master.job(who, &request.job).await?;
    let mut reader = master.logs(who, &status, &request.task)?;
    let mut batches = Vec::new();
    loop {
        let lines = reader.next().await?;
        if lines.is_empty() {
            return Ok(batches);
        }
        batches.push(lines);
    }
}

/// All pages of the audit log.
pub(super) async fn audit(master: &Master, who: &Principal, from: u64) -> Result<Vec<AuditEvent>, ApiError> {
    let mut events = Vec::<AuditEvent>::new();
    loop {
        let next = events.last().map_or(from, |last| last.id + 1);
        let page = master.audit(who, next).await?;
        if page.is_empty() {
            return Ok(events);
        }
        events.extend(page);
    }
}
