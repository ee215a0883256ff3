//! Random numbers. Each purpose and each node, link or client has its own stream, so that removing a fault does not
//! change the random choices elsewhere.

use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

/// Purpose of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    /// Which ready task runs next.
    Scheduling,
    /// Random numbers of a process, by node and boot.
    Nodes,
    /// Delays and losses of messages, by link.
    Network,
    /// Delays and failures of store calls, by caller.
    Store,
    /// Actions of users, by user.
    Workload,
    /// Which faults a run has.
    Plan,
    /// Actions of the administrator.
    Administrator,
    /// Shrunk values of knobs, by knob.
    Knobs,
    /// Changes of the inputs.
    Writer,
    /// Actions of the auditor.
    Auditor,
    /// Which pools there are.
    Pools,
    /// The order of a sweep's runs, and its pairs of faults.
    Sweep,
}

/// Creates the stream for a purpose. `number` selects the node, link, user or knob within that purpose. The
/// generator is portable (O'Neill, "PCG", 2014): a saved plan gives the same run on other machines and with later
/// releases of `rand`.
pub(crate) fn stream(seed: u64, purpose: Stream, number: u64) -> Pcg64Mcg {
    let purpose_hash = (purpose as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let number_hash = number.wrapping_mul(0xd1b5_4a32_d192_ed03);
    Pcg64Mcg::seed_from_u64(seed ^ purpose_hash ^ number_hash)
}

/// A number below `bound`, which is not 0. Its bias is below 2^-32 for bounds below 2^32.
pub(crate) fn below(random: &mut Pcg64Mcg, bound: u64) -> u64 {
    let product = u128::from(random.next_u64()) * u128::from(bound);
    (product >> 64) as u64
}
