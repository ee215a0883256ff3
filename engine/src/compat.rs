//! Re-exports that keep the paths of earlier releases working. `tests/it/released_api.rs` of the root crate checks that
//! they compile.

pub use crate::mem::limit as memory;
pub use crate::output::side_files;

pub mod data {
    pub use crate::codec::{self as compress, charset as encoding};
    pub use crate::format::chunk;
    pub use crate::input;
    pub use crate::mem::{digest, hash, multimap};
    pub use crate::output::commit;
    pub use crate::spill::{merge, segment};
    pub use crate::stats::heavy;

    pub mod output {
        pub use crate::output::*;
        pub use crate::sync::lock;
    }

    pub mod words {
        pub use crate::format::words::*;
        pub use crate::mem::isa::Isa;
    }
}
