//! User code on a cluster. Its outputs must equal those of a local `run`.

#[cfg(feature = "scripts")]
mod shipped;
mod side_files;
#[cfg(feature = "scripts")]
mod steps;
pub(super) mod usercode;
