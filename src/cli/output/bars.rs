//! The progress of a cluster's job as three bars on a terminal: maps, shuffle, reduces. Local jobs have their own bar
//! in `progress`.

use std::cell::RefCell;

use gristmill_cluster::control::figures;
use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::report::shown_counters;

/// Length of a bar: progress is reported in parts per million.
const WHOLE: u64 = 1_000_000;

/// The progress bars of one job. Dropping them clears them from the terminal.
pub(crate) struct Bars {
    multi: MultiProgress,
    head: ProgressBar,
    bars: [ProgressBar; 3],
    /// The lines about the functions of a Dataset.
    functions: RefCell<Vec<ProgressBar>>,
}

impl Bars {
    /// Draws on standard error.
    pub(crate) fn new() -> Self {
        let multi = MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(10));
        let style = |template| ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        let head = multi.add(ProgressBar::no_length().with_style(style("{wide_msg}")));
        let bar = |name| {
            let style = style("{prefix:8} [{bar:20.cyan}] {percent:>3}% {wide_msg}").progress_chars("=> ");
            multi.add(ProgressBar::new(WHOLE).with_style(style).with_prefix(name))
        };
        let bars = ["map", "shuffle", "reduce"].map(bar);
        Self { multi, head, bars, functions: RefCell::default() }
    }

    /// Redraws the bars for the job's state.
    pub(crate) fn show(&self, state: &str, job: &api::JobStatus) {
        let counters = shown_counters(job).into_iter().map(|(name, n)| format!(", {name} {n}"));
        let waits = job.notices.first().map(|waits| format!("; waiting: {waits}")).unwrap_or_default();
        let pass = job.pass.as_ref().map(|pass| format!(" {}", pass.label)).unwrap_or_default();
        self.head.set_message(format!("{} is {state}{pass}{}{waits}", job.id, counters.collect::<String>()));
        let maps = job.maps.unwrap_or_default();
        let reduces = job.reduces.unwrap_or_default();
        let fetching = counted(reduces.total.into(), "reducer");
        let stages =
            [(maps.progress_ppm, tasks(&maps)), (job.shuffle_ppm, fetching), (reduces.progress_ppm, tasks(&reduces))];
        for (bar, (ppm, text)) in self.bars.iter().zip(stages) {
            bar.set_message(text);
            bar.set_position(ppm.into());
        }

        let figures = figures::summed(&job.functions);
        let lines = [figures.lines(), figures.answer_lines()].concat();
        let mut shown = self.functions.borrow_mut();
        shown.resize_with(lines.len(), || self.multi.add(ProgressBar::no_length().with_style(self.head.style())));
        for (bar, line) in shown.iter().zip(lines) {
            bar.set_message(line);
        }
    }
}

impl Drop for Bars {
    fn drop(&mut self) {
        // Ignore the error: if the terminal is gone, there is nothing to clear.
        let _ = self.multi.clear();
    }
}

/// Counts of tasks by state; zero counts are left out.
fn tasks(counts: &api::TaskCounts) -> String {
    let mut text = format!("{}/{}", counts.done, counts.total);
    for (count, state) in [(counts.running, "running"), (counts.backups, "with a backup"), (counts.failures, "failed")]
    {
        if count > 0 {
            text += &format!(", {count} {state}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_counts_are_shown_by_state() {
        let counts = api::TaskCounts { total: 20, done: 3, running: 4, failures: 1, ..Default::default() };
        assert_eq!(tasks(&counts), "3/20, 4 running, 1 failed");
        assert_eq!(tasks(&api::TaskCounts::default()), "0/0");
    }
}
