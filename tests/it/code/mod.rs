//! User code on one machine: scripts, Python and WebAssembly.

#[cfg(feature = "scripts")]
mod causes;
#[cfg(feature = "scripts")]
mod check;
#[cfg(feature = "scripts")]
pub(crate) mod environments;
#[cfg(feature = "scripts")]
mod hadoop;
#[cfg(feature = "scripts")]
mod mrjob;
#[cfg(feature = "scripts")]
mod old_scripts;
#[cfg(feature = "scripts")]
mod python;
#[cfg(feature = "scripts")]
mod sandbox;
#[cfg(feature = "scripts")]
mod scripts;
#[cfg(feature = "scripts")]
pub(crate) mod steps;
#[cfg(feature = "scripts")]
mod streaming;
#[cfg(feature = "scripts")]
mod tables;
#[cfg(feature = "scripts")]
mod ties;
#[cfg(feature = "wasm")]
pub(crate) mod wasm;
