//! The interface through which the map phase reads its inputs, as numbered units. `load` implements it for the files of
//! a local job, and `task::input` for the object ranges of a task in a cluster.

use std::sync::atomic::AtomicBool;

use super::load::{Loader, Sources, Visit};
use super::sample::{Extent, Records, Sampled as _};
use crate::error::{Error, Message};
use crate::format::chunk::{Format, InputId};
use crate::stats::BadRecord;

/// Inputs in numbered units. Units are in input order, and any thread can load any unit.
pub(crate) trait InputSource: Sync {
    /// The names of all inputs of the job, in order.
    fn names(&self) -> &[String];

    /// Format of the inputs' records.
    fn format(&self) -> Format;

    /// Number of units.
    fn units(&self) -> u64;

    /// Total size of the inputs whose length is known before they are read, in bytes.
    fn known_bytes(&self) -> u64;

    /// Loads a unit and calls `visit` with each of its chunks, in order. Returns the number of input bytes read.
    fn load(&self, unit: u64, loader: &mut Loader, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error>;

    /// Whether its chunks are the input of the job, and not the output of user code or of a shuffle.
    fn is_job_input(&self) -> bool {
        false
    }

    /// The units that several threads can load at once. Each of their chunks goes to one of the threads.
    fn shared_units(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Samples whole records; see [`super::sample`]. Only for sorting jobs.
    fn sample(&self, _: Extent) -> Result<Vec<Records>, Error> {
        Ok(Vec::new())
    }

    /// Whether sampling needs a network request for each offset that it reads.
    fn samples_remotely(&self) -> bool {
        false
    }

    /// Releases the pages of inputs that stay mapped. The kernel reads them again on the next access.
    fn release_pinned(&self) {}

    /// Takes the bad records that the source itself found while it loaded a unit, each with the number and the name
    /// of its input.
    fn bad_records(&self, unit: u64) -> Vec<(InputId, &str, BadRecord)> {
        let _ = unit;
        Vec::new()
    }

    /// Notes for the user about the inputs that were read.
    fn notes(&self) -> Vec<Message> {
        Vec::new()
    }

    /// Fails if an input that stays mapped has shrunk. This matters because its records are read again after the map
    /// phase. A task in a cluster checks its inputs itself.
    fn check_pinned(&self) -> Result<(), Error> {
        Ok(())
    }
}

impl InputSource for Sources {
    fn names(&self) -> &[String] {
        &self.names
    }
    fn format(&self) -> Format {
        self.reading.format
    }
    fn units(&self) -> u64 {
        self.units()
    }
    fn known_bytes(&self) -> u64 {
        self.known_bytes()
    }
    fn load(&self, unit: u64, loader: &mut Loader, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        self.load(unit, loader, stop, visit)
    }
    fn is_job_input(&self) -> bool {
        true
    }
    fn shared_units(&self) -> Vec<u64> {
        self.shared_units()
    }
    fn sample(&self, extent: Extent) -> Result<Vec<Records>, Error> {
        self.sample(extent)
    }
    fn samples_remotely(&self) -> bool {
        self.parallel_reads() > 1
    }
    fn notes(&self) -> Vec<Message> {
        self.reading.notes(&self.names)
    }
    fn release_pinned(&self) {
        self.release_pinned()
    }
    fn check_pinned(&self) -> Result<(), Error> {
        self.check_pinned()
    }
}
