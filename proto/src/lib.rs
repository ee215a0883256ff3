//! Internal to Gristmill: apart from [`v1`], this crate has no stable interface.
//!
//! The messages of Gristmill, and with the feature `grpc` its services, generated from the .proto files beside this.
//!
//! `gristmill.v1` is what clients build on and stays compatible; `gristmill.internal.v1` is spoken between nodes of one
//! cluster and may grow with each release. `generated/` is committed, so that a build needs no compiler of protobuf;
//! `tests/generated.rs` compares it with the .proto files and writes it anew.

#![allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant, reason = "generated")]

/// What messages are encoded and decoded with.
pub use prost;

/// Messages between nodes, and commands to the replicated state.
pub mod internal {
    /// Like [`DESCRIPTORS`](crate::DESCRIPTORS), which these files import, but without comments.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/internal.bin");

    /// The first version, and so far the only one.
    pub mod v1 {
        include!("generated/gristmill.internal.v1.rs");
    }
}

/// Jobs as clients see them.
pub mod v1 {
    use std::collections::BTreeMap;

    include!("generated/gristmill.v1.rs");

    // prost derives `Eq` for no message that contains a list of messages.
    impl Eq for JobError {}

    impl JobSpec {
        /// A job of an app that the workers have, such as `wordcount`. Inputs and output are names in the cluster's store.
        pub fn new(app: &str, inputs: impl IntoIterator<Item: Into<String>>, output: &str) -> Self {
            let app = Some(App { name: app.into(), ..App::default() });
            Self { app, inputs: inputs.into_iter().map(Into::into).collect(), output: output.into(), ..Self::default() }
        }

        /// Adds arguments of the app, as they follow its name on a command line.
        #[must_use]
        pub fn with_arguments(mut self, arguments: impl IntoIterator<Item: Into<String>>) -> Self {
            let app = self.app.get_or_insert_default();
            app.arguments.extend(arguments.into_iter().map(Into::into));
            self
        }
    }

    impl JobStatus {
        /// All counters, whatever their sign.
        pub fn all_counters(&self) -> BTreeMap<String, i64> {
            let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
            let positive = self.counters.iter().map(|(name, count)| (name.clone(), signed(*count)));
            positive.chain(self.negative_counters.clone()).collect()
        }

        /// Adds to a counter, and puts its total into the map for its sign.
        pub fn count(&mut self, name: &str, n: impl Into<i128>) {
            let positive = self.counters.remove(name).map(i128::from);
            let negative = self.negative_counters.remove(name).map(i128::from);
            let before = positive.or(negative).unwrap_or(0);
            let total = before + n.into();
            if total < 0 {
                self.negative_counters.insert(name.into(), i64::try_from(total).unwrap_or(i64::MIN));
            } else {
                self.counters.insert(name.into(), u64::try_from(total).unwrap_or(u64::MAX));
            }
        }
    }
}

/// What is printed of messages with secrets in them: their names.
macro_rules! secret {
    ($($message:path),+ $(,)?) => {
        $(impl std::fmt::Debug for $message {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(concat!(stringify!($message), "(secret)"))
            }
        })+
    };
}

secret!(
    v1::LoginRequest,
    v1::TokenResponse,
    v1::RefreshRequest,
    v1::ChangePasswordRequest,
    v1::RegisterRequest,
    v1::ValidateRequest,
    v1::AddUserRequest,
    v1::AddUserResponse,
    v1::ResetPasswordRequest,
    v1::ResetPasswordResponse,
    v1::CreateTokenResponse,
    internal::v1::UserRecord,
    internal::v1::ChangeUser,
    internal::v1::SessionRecord,
    internal::v1::OpenSession,
    internal::v1::RefreshSession,
    internal::v1::SigningKeyRecord,
);

/// The .proto files of `gristmill.v1` with their comments, as one encoded `FileDescriptorSet`: for reflection, and for the
/// same calls in other clothes.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
