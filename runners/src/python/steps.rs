//! Jobs whose file has `steps`: recognises such a file, and sets up the job of each pass. `_job_file/steps.py` is the
//! interpreter's side, and the engine's `steps` runs the passes.

use gristmill_engine::runner::{Division, Reduces, RunnerJob};
use gristmill_engine::steps::{Pass, Writes};

/// Bytes of a dataset per map task. The size is fixed, so that `combine` gets the same batches on one machine and on a
/// cluster, and float sums are rounded the same way.
const TASK_BYTES: u64 = 4 << 20;
/// The keywords with which the arguments of a `step(…)` call may begin.
const ARGUMENTS: [&str; 10] =
    ["map", "map_batch", "combine", "reduce", "join", "how", "inputs", "name", "repeat", "**"];

/// Guesses from a file's text whether it defines steps. The file is loaded to confirm this only if the guess is yes.
/// Loading needs the packages that the file imports, and `submit` and `--explain` must work without them for a file
/// without steps.
pub(super) fn may_be_in(text: &str) -> bool {
    let is_argument = |line: &str| {
        ARGUMENTS.iter().any(|name| {
            let rest = line.strip_prefix(name);
            rest.is_some_and(|rest| *name == "**" || rest.trim_start().starts_with('='))
        })
    };
    let is_call = |(at, word): (usize, &str)| {
        let before = &text[..at];
        let mut lines = text[at + word.len()..].lines().map(str::trim_start);
        let is_ours = match before.chars().next_back() {
            Some('.') => text.contains("gristmill"),
            last => !last.is_some_and(|c| c.is_alphanumeric() || c == '_') && !before.ends_with("def "),
        };
        is_ours && lines.find(|line| !line.is_empty() && !line.starts_with('#')).is_some_and(is_argument)
    };

    let assigns = |line: &str| {
        let rest = line.trim_start_matches(['\u{feff}', ' ', '\t']).strip_prefix("steps");
        rest.is_some_and(|rest| rest.trim_start().starts_with(['=', ':']))
    };
    text.split(['\n', '\r']).any(assigns) && text.match_indices("step(").any(is_call)
}

/// Configures a job to run one pass.
pub(super) fn set_up(job: &mut RunnerJob, pass: &Pass) {
    job.reduces = if pass.work.shuffles() { Reduces::Code } else { Reduces::None };
    job.reads_records = !pass.reads.is_empty();
    job.writes_records = pass.writes == Writes::Dataset;
    job.parts_by_size = job.writes_records;
    job.splits_by_key &= pass.writes == Writes::Output;
    if job.reads_records && pass.work.maps() {
        job.division = Division { least: Some(TASK_BYTES), most: Some(TASK_BYTES), ..Division::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::may_be_in;

    #[test]
    fn only_calls_of_step_make_a_file_worth_loading() {
        for (text, expected) in [
            ("steps = [step(map=a)]", true),
            ("steps: list = [\r\n  gristmill.step(\r\n    # first\r\n    name = 'a', map=a)]", true),
            ("steps = [step(**one) for one in all]", true),
            ("steps = 10\noptimizer.step()", false),
            ("steps = 10\nenv.step(**action)", false),
            ("steps = 10\ndef step(name=None): pass", false),
            ("steps = [next_step(name=1)]", false),
            ("# two steps\nstep(map=a)", false),
        ] {
            assert_eq!(may_be_in(text), expected, "{text}");
        }
    }
}
