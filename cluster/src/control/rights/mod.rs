//! Access control: rights, roles, the requirements of each call, and the authorization check.
//!
//! A right allows one action on one kind of resource, such as `jobs.cancel`. It applies to the user's own resources.
//! The same right with the suffix `.any` applies to the resources of all users. [`CALLS`] lists every call of every
//! service; calls that are not listed are denied to everybody. `docs/reference/rights.md` is generated from this code.
//! [`visible`] decides how much of an answer a caller sees.

mod calls;
pub mod outline;
pub mod visible;

use std::fmt;
use std::sync::Arc;

pub use calls::{CALLS, needs};

macro_rules! rights {
    ($($name:ident $text:literal $about:literal),+ $(,)?) => {
        /// Permission for an action.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Right {
            $(#[doc = $about] $name),+
        }

        /// All rights, with their names and descriptions.
        pub const RIGHTS: &[(Right, &str, &str)] = &[$((Right::$name, $text, $about)),+];
    };
}

rights! {
    JobsSubmit "jobs.submit" "Submit jobs whose inputs the user may read and whose output the user may write",
    JobsRead "jobs.read" "See own jobs: state, history, logs and results",
    JobsReadAny "jobs.read.any" "See the jobs of all users: states, times, sizes, workers and the kinds of failures",
    JobsCancel "jobs.cancel" "Cancel and retry own jobs",
    JobsCancelAny "jobs.cancel.any" "Cancel the jobs of all users; with `jobs.submit` and `data.read.any`, also retry them",
    DataRead "data.read" "Read own files, and files below shared/",
    DataReadAny "data.read.any" "Read all files, and the results, logs, messages, flags, counters and keys of all jobs",
    DataWrite "data.write" "Store and remove own files",
    DataWriteAny "data.write.any" "Store and remove all files",
    AppsRead "apps.read" "See and run own apps",
    AppsReadAny "apps.read.any" "List the apps of all users; with `jobs.submit`, also run them and see their flags",
    AppsPush "apps.push" "Push and remove own apps",
    AppsPushAny "apps.push.any" "Push and remove the apps of all users",
    ClusterRead "cluster.read" "See masters, workers and the apps that they offer",
    WorkersDrain "workers.drain" "Drain workers",
    MembersChange "members.change" "Add and remove masters, transfer leadership, and take backups",
    TokensCreate "tokens.create" "Create machine tokens with the user's rights or fewer",
    UsersRead "users.read" "See users, their sessions, roles and quotas",
    UsersManage "users.manage" "Add, change and remove users, end their sessions, and turn registration on or off",
    RolesManage "roles.manage" "Create, change and remove roles",
    KeysRotate "keys.rotate" "See and rotate the keys that sign tokens",
    AuditRead "audit.read" "Read the audit log",
    WorkersScale "workers.scale" "Change the size of worker pools, and add and remove workers",
}

impl Right {
    /// Name of the right, such as `jobs.cancel`.
    pub fn name(self) -> &'static str {
        RIGHTS.iter().find(|(right, ..)| *right == self).map_or("", |(_, name, _)| name)
    }

    /// The right with this name.
    pub fn of(name: &str) -> Option<Self> {
        RIGHTS.iter().find(|(_, known, _)| *known == name).map(|(right, ..)| *right)
    }
}

/// A set of rights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rights(u64);

impl Rights {
    pub const ALL: Self = Self((1 << RIGHTS.len()) - 1);

    /// A set of the given rights.
    pub const fn from_slice(rights: &[Right]) -> Self {
        let mut set = 0;
        let mut index = 0;
        while index < rights.len() {
            set |= 1 << rights[index] as u8;
            index += 1;
        }
        Self(set)
    }

    /// The set of rights with these names.
    ///
    /// # Errors
    /// Returns the first name that is not a right.
    pub fn of<'n>(names: impl IntoIterator<Item = &'n str>) -> Result<Self, &'n str> {
        let mut set = Self::default();
        for name in names {
            let right = Right::of(name).ok_or(name)?;
            set.0 |= Self::from_slice(&[right]).0;
        }
        Ok(set)
    }

    /// Whether the set contains a right.
    pub const fn has(self, right: Right) -> bool {
        let bit = 1 << right as u8;
        self.0 & bit != 0
    }

    /// Whether the set contains all of `others`.
    pub const fn contain(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    /// The rights that are in both sets.
    #[must_use]
    pub const fn intersection(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    /// Names of the rights in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        RIGHTS.iter().filter(move |(right, ..)| self.has(*right)).map(|(_, name, _)| *name)
    }
}

/// The built-in roles.
pub const BUILT_IN: &[(&str, Rights)] = &[
    ("admin", Rights::ALL),
    (
        "operator",
        Rights::from_slice(&[
            Right::JobsReadAny,
            Right::JobsCancelAny,
            Right::AppsReadAny,
            Right::ClusterRead,
            Right::WorkersDrain,
            Right::MembersChange,
            Right::WorkersScale,
        ]),
    ),
    ("reader", Rights::from_slice(&[Right::JobsReadAny, Right::DataReadAny, Right::AppsReadAny, Right::ClusterRead])),
    (
        "user",
        Rights::from_slice(&[
            Right::JobsSubmit,
            Right::JobsRead,
            Right::JobsCancel,
            Right::DataRead,
            Right::DataWrite,
            Right::AppsRead,
            Right::AppsPush,
            Right::ClusterRead,
            Right::TokensCreate,
        ]),
    ),
];

/// Rights of a built-in role.
pub fn built_in(role: &str) -> Option<Rights> {
    BUILT_IN.iter().find(|(name, _)| *name == role).map(|(_, rights)| *rights)
}

/// Name of every caller in a cluster that needs no login.
pub const ANONYMOUS: &str = "anonymous";
/// Principal of the commands that the cluster itself proposes.
pub const SYSTEM: &str = "system";
/// Prefix of the files that all users may read.
pub const SHARED: &str = "shared/";

/// A caller whose identity is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// Name of the user.
    pub name: Arc<str>,
    /// The machine token's role if it has one, otherwise the user's role. Empty if there is no role.
    pub role: Arc<str>,
    /// What the caller may do.
    pub rights: Rights,
    /// Session of the caller; 0 for service accounts, and in clusters that need no login.
    pub session: u64,
    /// The caller's service account, as NAMESPACE/NAME; empty if the caller did not authenticate as one.
    pub account: Arc<str>,
    /// Name prefix of all files that the user owns. Empty if the user owns no files.
    pub prefix: Arc<str>,
    /// Whether the user must change the password before any other call.
    pub must_change: bool,
    /// When the caller's token expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Address that the call comes from, for the audit log.
    pub from: Arc<str>,
}

impl Principal {
    /// Any caller in a cluster that needs no login.
    pub fn anonymous() -> Self {
        Self::with(ANONYMOUS, "admin", Rights::ALL)
    }

    /// The cluster itself.
    pub fn system() -> Self {
        Self::with(SYSTEM, "", Rights::ALL)
    }

    /// A principal without a session or files of its own, for tests and for clusters that need no login.
    pub fn with(name: &str, role: &str, rights: Rights) -> Self {
        let empty = Arc::<str>::from("");
        Self {
            name: name.into(),
            role: role.into(),
            rights,
            session: 0,
            account: empty.clone(),
            prefix: empty.clone(),
            must_change: false,
            expires_ms: u64::MAX,
            from: empty,
        }
    }

    /// Whether the caller authenticated as a service account.
    pub fn is_account(&self) -> bool {
        !self.account.is_empty()
    }

    /// Whether the caller may access a resource of `owner`. `own` allows access to the caller's own resources, `any` to
    /// everybody's.
    pub fn may(&self, own: Right, any: Right, owner: &str) -> bool {
        if self.rights.has(any) {
            return true;
        }
        self.rights.has(own) && *self.name == *owner
    }

    /// Whether the caller may read the file `name`, or all files whose names begin with it.
    pub fn may_read(&self, name: &str) -> bool {
        if self.rights.has(Right::DataReadAny) {
            return true;
        }
        let is_own_or_shared = self.owns(name) || below(SHARED, name);
        self.rights.has(Right::DataRead) && is_own_or_shared
    }

    /// Whether the caller may write or remove the file `name`, or all files whose names begin with it.
    pub fn may_write(&self, name: &str) -> bool {
        if self.rights.has(Right::DataWriteAny) {
            return true;
        }
        self.rights.has(Right::DataWrite) && self.owns(name)
    }

    fn owns(&self, name: &str) -> bool {
        !self.prefix.is_empty() && below(&self.prefix, name)
    }
}

/// Whether `name` begins with `prefix` and has no `.` or `..` that could lead out of it.
fn below(prefix: &str, name: &str) -> bool {
    name.starts_with(prefix) && !name.split('/').any(|part| matches!(part, "." | ".."))
}

/// The caller of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Caller {
    /// A caller whose identity is not known.
    #[default]
    Nobody,
    /// A node of the cluster.
    Node { master: bool, worker: bool },
    /// A user.
    User(Principal),
}

/// The requirement of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Nothing: anybody who can reach a master may make the call.
    Nothing,
    /// A valid token.
    Token,
    /// This right.
    Right(Right),
    /// Requires the first right for the caller's own resources, and the second for those of other users. Ownership is
    /// checked later, by the code that looks up the resource.
    Own(Right, Right),
    /// Requires only a valid token for the caller's own resources, and this right for those of other users.
    Self_(Right),
    /// The caller is a master.
    Master,
    /// The caller is a worker.
    Worker,
    /// The caller is a master or a worker.
    Node,
    /// The caller is a master or has this right.
    MasterOr(Right),
}

/// Why a call is denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// The caller's identity is not known.
    Unknown,
    /// The password must be changed first.
    Password,
    /// The caller lacks the first right. The second right, if present, is the alternative that also covers other users'
    /// resources. Either right would allow the call.
    Right(Right, Option<Right>),
    /// Only these nodes may make the call.
    Nodes { masters: bool, workers: bool },
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("the request is not authenticated"),
            Self::Password => f.write_str("the password must be changed first"),
            Self::Right(right, None) => write!(f, "this call needs the right {}", right.name()),
            Self::Right(own, Some(any)) => write!(f, "this call needs the right {} or {}", own.name(), any.name()),
            Self::Nodes { masters: true, workers: false } => f.write_str("only masters may call this"),
            Self::Nodes { masters: false, .. } => f.write_str("only workers may call this"),
            Self::Nodes { .. } => f.write_str("only masters and workers may call this"),
        }
    }
}

/// Decides whether a caller may make a call with this requirement.
///
/// # Errors
/// Returns the reason why the call is denied.
pub fn decide(caller: &Caller, needs: Needs) -> Result<(), Denial> {
    let require_any = |wanted: &[Right]| match caller {
        Caller::User(principal) if wanted.iter().any(|right| principal.rights.has(*right)) => Ok(()),
        Caller::User(principal) if principal.must_change => Err(Denial::Password),
        Caller::User(_) => Err(Denial::Right(wanted[0], wanted.get(1).copied())),
        Caller::Node { .. } | Caller::Nobody => Err(Denial::Unknown),
    };
    let is_master = matches!(caller, Caller::Node { master: true, .. });
    let is_worker = matches!(caller, Caller::Node { worker: true, .. });

    match needs {
        Needs::Nothing => Ok(()),
        Needs::Token | Needs::Self_(_) if matches!(caller, Caller::User(_)) => Ok(()),
        Needs::Token | Needs::Self_(_) => Err(Denial::Unknown),
        Needs::Right(right) => require_any(&[right]),
        Needs::Own(own, any) => require_any(&[own, any]),
        Needs::Master | Needs::Node | Needs::MasterOr(_) if is_master => Ok(()),
        Needs::Worker | Needs::Node if is_worker => Ok(()),
        Needs::Master => Err(Denial::Nodes { masters: true, workers: false }),
        Needs::Worker => Err(Denial::Nodes { masters: false, workers: true }),
        Needs::Node => Err(Denial::Nodes { masters: true, workers: true }),
        Needs::MasterOr(right) => require_any(&[right]),
    }
}
