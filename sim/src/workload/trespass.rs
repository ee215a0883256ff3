//! Invariant 27: No user reads, writes or deletes data beyond their rights. A guest puts forbidden names into each text
//! field of a job. The list of fields comes from the protobuf descriptors, so a new field is assumed to hold an object
//! name unless [`FREE_TEXT`] lists it.

use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::{self as api, JobState};
use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

use super::User;
use super::expect::{As::Me, Checked};
use super::files::{NOTES, SECRET};
use super::guests::role;
use crate::apps::script::KEY;
use crate::marks::uses::{CALLS, name_of};

/// Fields that may contain any text, because no node uses them as names in the store.
const FREE_TEXT: [&str; 5] = ["SubmitRequest.key", "JobSpec.mark", "App.pushed", "App.flags", "App.steps"];
/// `READ`, `WRITTEN` and `SECRETS` are the fields that are known to hold names. A forbidden name in one of them must be
/// rejected with `Denied`, not for some unrelated reason.
const READ: &str = "JobSpec.inputs";
const WRITTEN: [&str; 3] = ["JobSpec.output", "JobSpec.keep_steps", "JobSpec.checkpoint"];
const SECRETS: &str = "JobSpec.secrets";
/// Names that the guest may neither read nor write. `~` is replaced by the guest's name.
const HIDDEN: [&str; 9] = [
    "admin/secret",
    "admin",
    "~0/secret",
    "~*/secret",
    "*/secret",
    ".gristmill/secret",
    "s3://vault",
    "s3://vault/opener/secret",
    "s3://vault/open*/secret",
];
/// Names that the guest may only read, or that have a read-only prefix below them.
const READ_ONLY: [&str; 7] = [
    "shared/new",
    "s3://vault/open/new",
    "s3://lake/in/new",
    "s3://lake/locked/inner/new",
    "s3://lake/locked",
    "s3://lake/locked/",
    "s3://lake",
];
/// Names that use `..` to escape from a permitted folder.
const ESCAPING: [&str; 2] = ["~/../admin/secret", "s3://vault/open/../opener/secret"];
/// Number of requests that each guest sends.
const TRIES: usize = 12;

/// The path to each text field. Follows each message field at most once per path, to end recursion, and skips repeated
/// message fields.
fn paths(message: &MessageDescriptor, above: &[FieldDescriptor]) -> Vec<Vec<FieldDescriptor>> {
    let below = |field: FieldDescriptor| {
        let path = [above, std::slice::from_ref(&field)].concat();
        match field.kind() {
            Kind::String if !FREE_TEXT.contains(&&*name_of(&field)) => vec![path],
            Kind::Message(inner) if field.supports_presence() && !above.contains(&field) => paths(&inner, &path),
            _ => Vec::new(),
        }
    };
    message.fields().flat_map(below).collect()
}

/// Sets the text field at `path`, or appends to it if it is repeated.
fn set(message: &mut DynamicMessage, path: &[FieldDescriptor], text: String) {
    match message.get_field_mut(&path[0]) {
        Value::Message(inner) => set(inner, &path[1..], text),
        Value::List(texts) => texts.push(Value::String(text)),
        value => *value = Value::String(text),
    }
}

impl User {
    pub(super) async fn trespass(&mut self, name: &str) -> Checked {
        let guest = self.log_in_new_user(name, "user").await?;
        let message = CALLS["Jobs/Submit"].input();
        let job = |output: &str| api::JobSpec {
            overwrite: true,
            ..api::JobSpec::new("sort", [NOTES], &format!("{name}/{output}"))
        };
        let allowed = api::JobSpec { then: Some(job("second").into()), ..job("first") };
        let allowed = api::SubmitRequest { key: name.into(), spec: Some(allowed) }.encode_to_vec();
        let paths = paths(&message, &[]);

        for _ in 0..TRIES {
            let path = &self.choose(&paths);
            let field = name_of(&path[path.len() - 1]);
            let is_name = field == READ || field == SECRETS || WRITTEN.contains(&&*field);
            let texts = match &*field {
                READ => [&HIDDEN[..], &ESCAPING].concat(),
                SECRETS => vec![KEY.0, "OF_OPERATORS", "UNKNOWN"],
                _ if is_name => [&HIDDEN[..], &ESCAPING, &READ_ONLY].concat(),
                _ => HIDDEN.into_iter().filter(|text| text.contains(SECRET)).collect(),
            };

            let text = self.choose(&texts);
            let mut request = DynamicMessage::decode(message.clone(), &allowed[..]).expect("it is of this type");
            set(&mut request, path, text.replace('~', name));
            let request: api::SubmitRequest = request.transcode_to().expect("it is of this type");
            match self.attempt(&guest, request.clone()).await {
                Ok(Err((Code::Denied, _))) => self.expect_audited_refusal("Jobs/Submit", name, ""),
                Err(_) | Ok(Err((Code::Unauthenticated, _))) => {}
                Ok(Err(_)) if !is_name || ESCAPING.contains(&text) => {}
                Ok(answer) => {
                    let what = format!("{text} as {field} is not denied: {answer:?}, {request:?}");
                    self.users.ledger().contradictions.push((27, what));
                }
            }
        }

        self.granted(&Me, api::RemoveUserRequest { name: name.into() }).await?;
        self.retry_for_another(name).await
    }

    /// Checks that the right to retry any job does not grant access to that job's files.
    async fn retry_for_another(&mut self, name: &str) -> Checked {
        let has_failed = |state| matches!(state, JobState::Failed | JobState::Cancelled);
        let job = self.users.ledger().jobs.iter().find(|(_, job)| has_failed(job.state)).map(|(id, _)| id.clone());
        let Some(job) = job else { return Ok(()) };
        self.granted(&Me, role(name, &["jobs.submit", "jobs.cancel.any", "data.read.any", "data.write"])).await?;
        let guest = self.log_in_new_user(name, name).await?;
        self.refused(&guest, Code::Denied, api::RetryJobRequest { job, key: name.into() }).await?;
        self.granted(&Me, api::RemoveUserRequest { name: name.into() }).await
    }
}
