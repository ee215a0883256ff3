//! Estimates the time and the bytes of a function's calls, and sizes the work of an interpreter by them.

/// Quick calls are sent to an interpreter together, until they would take this long or have this many bytes.
const TARGET_SECONDS: f64 = 0.02;
pub(crate) const TARGET_BYTES: f64 = (256 << 10) as f64;
/// However quick a function is, an interpreter gets at most this many of its calls at once.
const MAX_CALLS: f64 = 65_536.0;
/// Each piece for a helper costs its task some time. With more helpers than this, pieces grow in proportion.
const FEW_HELPERS: f64 = 8.0;
/// With each measurement, the estimates can fall to these fractions of their last values.
const SECONDS_DECAY: f64 = 0.25;
const BYTES_DECAY: f64 = 0.9;

/// All figures are for one call of the function.
pub(crate) struct Estimates {
    pub(crate) seconds: f64,
    pub(crate) argument_bytes: f64,
    pub(crate) result_bytes: f64,
    pub(crate) is_measured: bool,
}

impl Estimates {
    pub(crate) fn new() -> Self {
        Self { seconds: TARGET_SECONDS, argument_bytes: 0.0, result_bytes: 0.0, is_measured: false }
    }

    pub(crate) fn measure(&mut self, calls: u32, seconds: f64, result_bytes: usize) {
        let calls = f64::from(calls);
        self.seconds = (seconds / calls).max(SECONDS_DECAY * self.seconds);
        self.result_bytes = (result_bytes as f64 / calls).max(BYTES_DECAY * self.result_bytes);
        self.is_measured = true;
    }

    /// The calls that so many `workers` make within the target time. It may be less than one.
    pub(crate) fn calls_in_time(&self, workers: f64) -> f64 {
        (workers * TARGET_SECONDS / self.seconds).min(MAX_CALLS)
    }

    pub(crate) fn calls_in_size(&self) -> f64 {
        (TARGET_BYTES / (self.argument_bytes + self.result_bytes)).min(MAX_CALLS)
    }

    /// The calls that one interpreter gets at once, if it makes them in turn.
    pub(crate) fn calls_at_once(&self, helpers: usize) -> usize {
        let growth = (helpers as f64 / FEW_HELPERS).max(1.0);
        let calls = self.calls_in_time(growth).min(self.calls_in_size());
        (calls as usize).max(1)
    }
}
