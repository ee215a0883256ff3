//! Shrinks a plan that breaks an invariant. Each step only takes something away, so any plan can be shrunk, and a
//! search that is stopped early returns no larger case.

use gristmill_engine::shrink::smallest;

use crate::plan::{Plan, Timed};

/// The edits that `shrink` tries on a plan. Each turns one feature off or down, and does nothing if that is done already.
const SIMPLIFICATIONS: [fn(&mut Plan); 15] = [
    |plan| plan.auditor = false,
    |plan| plan.writer = false,
    |plan| plan.users = plan.users.saturating_sub(1).max(1),
    |plan| plan.jobs = plan.jobs.saturating_sub(1).max(1),
    |plan| plan.rivals = false,
    |plan| plan.steps = false,
    |plan| plan.is_old = false,
    |plan| plan.pool = false,
    |plan| plan.knobs = false,
    |plan| plan.quota = 0,
    |plan| plan.cores = 0,
    |plan| plan.age = 0,
    |plan| plan.workers = plan.workers.div_ceil(2),
    |plan| plan.slots = 1,
    |plan| plan.masters = plan.masters.saturating_sub(2).max(1),
];

/// What a run of a plan has shown.
pub(super) struct Verdict {
    pub(super) invariants: Vec<u8>,
    /// The number of accepted jobs.
    pub(super) jobs: usize,
}

struct Search<J, M> {
    first: Verdict,
    /// The smallest plan so far, and the invariants that it breaks.
    plan: Plan,
    invariants: Vec<u8>,
    judge: J,
    more: M,
    is_stopped: bool,
}

/// The smallest plan that still fails as `first` did, and the invariants that it breaks. `judge` runs a plan. `more` is
/// called after each run with the number of remaining faults, and stops the search by returning `false`.
pub(super) fn smallest_plan(
    plan: Plan,
    first: Verdict,
    judge: impl Fn(&Plan) -> Verdict,
    more: impl FnMut(usize) -> bool,
) -> (Plan, Vec<u8>) {
    let invariants = first.invariants.clone();
    let mut search = Search { first, plan, invariants, judge, more, is_stopped: false };
    loop {
        let before = search.plan.clone();
        search.remove_faults();
        search.simplify();
        if search.plan == before {
            return (search.plan, search.invariants);
        }
    }
}

impl<J: Fn(&Plan) -> Verdict, M: FnMut(usize) -> bool> Search<J, M> {
    fn remove_faults(&mut self) {
        let faults = self.plan.faults.clone();
        let fails = |faults: &[Timed]| self.keep_if_failing(Plan { faults: faults.into(), ..self.plan.clone() });
        smallest(faults, usize::MAX, fails);
    }

    fn simplify(&mut self) {
        for simplification in SIMPLIFICATIONS {
            let mut simpler = self.plan.clone();
            simplification(&mut simpler);
            if simpler != self.plan {
                self.keep_if_failing(simpler);
            }
        }
    }

    /// Runs a plan. Keeps it, and returns `true`, if it fails as the first one did.
    fn keep_if_failing(&mut self, plan: Plan) -> bool {
        if self.is_stopped {
            return false;
        }

        // Any change shifts the users' random choices, so even a smaller plan can lead to more jobs.
        let Verdict { invariants, jobs } = (self.judge)(&plan);
        let fails_alike = invariants.iter().any(|number| self.first.invariants.contains(number));
        let is_kept = fails_alike && jobs <= self.first.jobs;
        if is_kept {
            self.plan = plan;
            self.invariants = invariants;
        }

        self.is_stopped = !(self.more)(self.plan.faults.len());
        is_kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Fault, tree};

    /// A plan with 20 faults, one each second.
    fn large_plan() -> Plan {
        let faults = (0..20).map(|n| Timed { at: n * 1000, fault: Fault::Transfer }).collect();
        Plan { faults, users: 3, jobs: 3, auditor: true, writer: true, ..tree(1, true, true).current() }
    }

    /// Fails if the plan has two certain faults and two users. Without its writer, it has many jobs.
    fn judge(plan: &Plan) -> Verdict {
        let has_fault = |at| plan.faults.iter().any(|timed| timed.at == at);
        let fails = has_fault(3000) && has_fault(17_000) && plan.users >= 2;
        Verdict { invariants: if fails { vec![24] } else { vec![1] }, jobs: if plan.writer { 8 } else { 13 } }
    }

    #[test]
    fn only_what_the_failure_needs_is_left_and_jobs_do_not_grow() {
        let (plan, invariants) = smallest_plan(large_plan(), judge(&large_plan()), judge, |_| true);
        assert_eq!(Vec::from_iter(plan.faults.iter().map(|timed| timed.at)), [3000, 17_000]);
        assert_eq!((plan.users, plan.jobs, plan.workers, plan.masters), (2, 1, 1, 1));
        assert_eq!((plan.auditor, plan.writer, invariants), (false, true, vec![24]));
    }

    #[test]
    fn a_stopped_search_continues_from_its_result() {
        let mut runs = 0;
        let stop_early = |_| {
            runs += 1;
            runs < 6
        };
        let (partial, _) = smallest_plan(large_plan(), judge(&large_plan()), judge, stop_early);
        assert_eq!(runs, 6);
        assert!((3..20).contains(&partial.faults.len()), "{partial:?}");

        let (plan, _) = smallest_plan(partial.clone(), judge(&partial), judge, |_| true);
        assert_eq!((plan.faults.len(), plan.users), (2, 2));
    }
}
