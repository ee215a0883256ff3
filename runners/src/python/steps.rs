//! Jobs whose file has `steps`: recognises such a file, and sets up the job of each pass. `_job_file/steps.py` is the
//! interpreter's side, and the engine's `steps` runs the passes.

use gristmill_engine::runner::{Division, Reduces, RunnerJob};
use gristmill_engine::steps::{Pass, Writes};

/// Bytes of a dataset per map task. The size is fixed, so that `combine` gets the same batches on one machine and on a
/// cluster, and float sums are rounded the same way.
const TASK_BYTES: u64 = 4 << 20;
const CALL: &str = "step(";
/// The keywords with which the arguments of a `step(…)` call may begin.
const ARGUMENTS: [&str; 10] =
    ["map", "map_batch", "combine", "reduce", "join", "how", "inputs", "name", "repeat", "**"];

/// Guesses from a file's text whether it defines steps. The file is loaded to confirm this only if the guess is yes.
/// Loading needs the packages that the file imports, and `submit` and `--explain` must work without them for a file
/// without steps.
pub(super) fn may_be_in(text: &str) -> bool {
    let has_assignment = text.split(['\n', '\r']).any(assigns_steps);
    has_assignment && text.match_indices(CALL).any(|(offset, _)| is_step_call(text, offset))
}

fn assigns_steps(line: &str) -> bool {
    let statement = line.trim_start_matches(['\u{feff}', ' ', '\t']);
    let Some(rest) = statement.strip_prefix("steps") else { return false };
    rest.trim_start().starts_with(['=', ':'])
}

/// Whether the [`CALL`] at `offset` calls our `step`, and not another function with a similar name.
fn is_step_call(text: &str, offset: usize) -> bool {
    let before = &text[..offset];
    let is_ours = if before.ends_with('.') {
        text.contains("gristmill")
    } else {
        let ends_longer_name = before.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        !ends_longer_name && !before.ends_with("def ")
    };
    if !is_ours {
        return false;
    }

    let mut lines = text[offset + CALL.len()..].lines().map(str::trim_start);
    let first_code = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first_code.is_some_and(starts_with_argument)
}

fn starts_with_argument(line: &str) -> bool {
    ARGUMENTS.iter().any(|name| {
        let Some(rest) = line.strip_prefix(name) else { return false };
        *name == "**" || rest.trim_start().starts_with('=')
    })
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
