//! Public wrappers for the workspace's fuzz targets, behind the feature `fuzz`. They parse what user code sends,
//! without running a job.

#[cfg(feature = "scripts")]
pub use crate::python::fuzz as python;
#[cfg(feature = "wasm")]
pub use crate::wasm::fuzz as wasm;
