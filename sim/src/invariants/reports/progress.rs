//! Invariant 25, continued: The status of a job that no fault has touched shows at least the progress that workers
//! have reported.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_cluster::control::limits::{FETCHED_PPM, WHOLE_PPM};
use gristmill_proto::internal::v1::Stage;

use crate::causes::MACHINE_FAULTS;
use crate::invariants::FinishedRun;
use crate::timeline::{Attempt, Timeline};
use crate::workload::ProgressRead;

/// Time within which a leader handles a poll.
const HANDLED: Duration = Duration::from_millis(50);

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Result<(), String> {
    let ledger = run.users.ledger();
    let is_untouched = |read: &&ProgressRead| {
        let began = timeline.of_job(read.job).map(|attempt| attempt.assigned).min();
        began.is_some_and(|began| !run.cluster.causes.touch(&MACHINE_FAULTS, began, read.answered))
    };

    for read in ledger.progress_reads.iter().filter(is_untouched) {
        let ProgressRead { job, asked, maps, reduces, shuffle_ppm, .. } = *read;
        let shares = [
            ("maps", maps.progress_ppm, Stage::Map, maps.total, (0, WHOLE_PPM)),
            ("shuffle", shuffle_ppm, Stage::Reduce, reduces.total, (0, FETCHED_PPM)),
            ("reduces", reduces.progress_ppm, Stage::Reduce, reduces.total, (FETCHED_PPM, WHOLE_PPM)),
        ];

        for (name, shown, stage, tasks, (from, to)) in shares {
            if tasks == 0 {
                continue;
            }

            let mut furthest = BTreeMap::new();
            for attempt in timeline.of_job(job).filter(|attempt| attempt.stage() == stage) {
                let reached_ppm = reached(attempt, asked.saturating_sub(HANDLED));
                let within_phase = u64::from(reached_ppm.clamp(from, to) - from);
                let scaled_ppm = within_phase * u64::from(WHOLE_PPM) / u64::from(to - from);
                let task_ppm = furthest.entry(attempt.task).or_insert(0);
                *task_ppm = scaled_ppm.max(*task_ppm);
            }

            let reported = furthest.values().sum::<u64>() / u64::from(tasks);
            if u64::from(shown) < reported {
                return Err(format!("at {asked:?}, job {job} shows {shown} ppm for its {name} instead of {reported}"));
            }
        }
    }
    Ok(())
}

/// The progress of an attempt before `time`, in parts per million. Returns 0 if the attempt ever fails or is cancelled,
/// discarded or lost, because the leader may then have dropped its progress.
fn reached(attempt: &Attempt, time: Duration) -> u32 {
    if attempt.is_void() || attempt.failure().is_some() {
        return 0;
    }
    if attempt.accepted < time {
        return WHOLE_PPM;
    }
    attempt.progress.iter().rfind(|(at, _)| *at < time).map_or(0, |(_, ppm)| *ppm)
}
