//! Re-exports under the module paths of earlier releases, for backward compatibility. `tests/it/released_api.rs` in the
//! root crate checks that these paths still compile.

#[cfg(feature = "objects")]
pub use crate::api::token_review as kubernetes;
pub use crate::api::{admin, data, services};
pub use crate::boot::{folder, restore};
pub use crate::client as finder;
pub use crate::net::{address, channels, connector, grpc_status as answer, listener, peers, raw, transport, wire};
pub use crate::tls::{authority, roles, x509};
