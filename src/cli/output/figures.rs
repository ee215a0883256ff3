//! Adds up what the functions of a Dataset have done while its job runs, as the leader does on a cluster.

use std::time::Instant;

use gristmill_engine::stats::functions::{Figures, TaskFigures};

#[derive(Debug, Default)]
pub(crate) struct LiveFigures {
    earlier_passes: Figures,
    current_pass: TaskFigures,
    pass_began: Option<Instant>,
}

impl LiveFigures {
    pub(crate) fn begin_pass(&mut self) {
        self.earlier_passes = self.total();
        self.current_pass = TaskFigures::default();
        self.pass_began = Some(Instant::now());
    }

    pub(crate) fn update(&mut self, task: &str, figures: Figures) {
        self.current_pass.update(task, figures);
    }

    /// Takes the sums that a cluster has made.
    #[cfg(all(feature = "cluster", feature = "scripts"))]
    pub(crate) fn replace(&mut self, total: Figures) {
        *self = Self { earlier_passes: total, ..Self::default() };
    }

    pub(crate) fn total(&self) -> Figures {
        let duration_ms = self.pass_began.map_or(0, |began| began.elapsed().as_millis() as u64);
        let mut total = self.earlier_passes.clone();
        total.add(&self.current_pass.total().during(duration_ms));
        total
    }
}
