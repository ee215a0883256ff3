//! Checks the specs of a job and of its follow-up jobs, on submission. Determines the output names that they
//! claim.

use std::collections::BTreeSet;

use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::v1::{AppFile, JobSpec, Phase};
use prost::Message as _;

use super::limits;
use super::refusal::{Decision, refused};
use crate::store::Name;

/// The specs of a job and of the jobs after it in the sequence.
pub(super) fn sequence(spec: &JobSpec) -> impl Iterator<Item = &JobSpec> {
    std::iter::successors(Some(spec), |spec| spec.then.as_deref())
}

/// Unpins the app builds of a job and of the jobs after it, so that submission chooses new ones.
pub(crate) fn forget_builds(spec: &mut JobSpec) {
    if let Some(app) = &mut spec.app {
        app.build.clear();
    }
    if let Some(then) = spec.then.as_deref_mut() {
        forget_builds(then);
    }
}

/// The output name that a job claims, without a trailing '/'.
pub(crate) fn output(spec: &JobSpec) -> &str {
    spec.output.trim_end_matches('/')
}

/// Whether a job adds to a table.
pub fn appends(spec: &JobSpec) -> bool {
    spec.append || spec.replace_partitions
}

/// Whether a job compacts its table, or drops partitions of it.
pub(crate) fn takes_care(spec: &JobSpec) -> bool {
    spec.app.as_ref().is_some_and(|app| app.name == gristmill_engine::registry::CARE_APP)
}

/// Whether a job reads only the new objects of the input with this name.
pub(crate) fn reads_once(spec: &JobSpec, input: &str) -> bool {
    spec.only_new.iter().any(|name| name == "*" || name == input)
}

/// The folders that a job writes to, without a trailing '/'.
pub(crate) fn folders(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let optional = [&spec.keep_steps, &spec.checkpoint].into_iter().filter(|folder| !folder.is_empty());
    optional.chain([&spec.output]).map(|folder| folder.trim_end_matches('/'))
}

/// The lists of required capabilities: first the job's, then one for each step that has its own, and for each remote
/// function.
pub(super) fn requirements(spec: &JobSpec) -> impl Iterator<Item = &[String]> {
    let of_steps = spec.step_needs.iter().map(|needs| &needs.requires[..]).filter(|words| !words.is_empty());
    let of_remotes = spec.remote_needs.iter().map(|needs| &needs.requires[..]);
    std::iter::once(&spec.requires[..]).chain(of_steps).chain(of_remotes)
}

/// The capabilities that a remote function requires. `remote` counts from 1.
pub(super) fn remote_requires(spec: &JobSpec, remote: u32) -> Option<&[String]> {
    let index = (remote as usize).checked_sub(1)?;
    Some(&spec.remote_needs.get(index)?.requires)
}

/// The description of a job's steps, if it has any.
pub(super) fn steps(spec: &JobSpec) -> Option<&str> {
    spec.app.as_ref().map(|app| app.steps.as_str()).filter(|steps| !steps.is_empty())
}

/// The feature level that a job and the jobs after it need.
pub fn level(spec: &JobSpec) -> u32 {
    sequence(spec).map(level_of_job).fold(1, u32::max)
}

fn level_of_job(spec: &JobSpec) -> u32 {
    if !spec.remote_needs.is_empty() {
        return limits::REMOTES_LEVEL;
    }

    let choices = spec.table.unwrap_or_default();
    if choices.mirror.is_some() || choices.undo.is_some() || !spec.mark.is_empty() {
        return limits::MIRRORS_LEVEL;
    }
    if spec.allow_empty || choices.already_added.is_some() || choices.drop_deleted || choices.new_partitions {
        return limits::ACCIDENTS_LEVEL;
    }

    // Masters that are too old for this build would ignore these fields, and run another job than the one submitted.
    let uses_table = appends(spec) || !spec.only_new.is_empty() || spec.table.is_some() || takes_care(spec);
    let has_needs = spec.concurrency > 0 || !spec.step_needs.is_empty() || !spec.secrets.is_empty();
    if uses_table || has_needs || spec.read_ahead > 0 {
        return limits::PREVIOUS_LEVEL;
    }
    1
}

/// Checks the specs of a job and of the jobs after it in the sequence.
pub(super) fn check(spec: &JobSpec) -> Decision<()> {
    if spec.encoded_len() > limits::SPEC_BYTES {
        return invalid(
            format!("the job's spec has more than {} bytes", limits::SPEC_BYTES),
            "use fewer inputs or flags",
        );
    }

    if sequence(spec).nth(limits::SEQUENCE).is_some() {
        return invalid(
            format!("the sequence has more than {} jobs", limits::SEQUENCE),
            "submit the last ones separately",
        );
    }

    let mut outputs: Vec<&str> = Vec::new();
    for (position, spec) in sequence(spec).enumerate() {
        let follows = position > 0;
        check_job(spec, follows)?;
        if let Some(taken) = outputs.iter().find(|taken| overlap(taken, output(spec))) {
            let message = format!("outputs {taken:?} and {:?} of the same submission overlap", output(spec));
            return invalid(message, "give each job a folder of its own");
        }
        outputs.push(output(spec));
    }
    Ok(())
}

fn check_job(spec: &JobSpec, follows: bool) -> Decision<()> {
    let app = spec.app.clone().unwrap_or_default();
    let has_valid_name = (1..=limits::SHORT_NAME_BYTES).contains(&app.name.len());
    if !has_valid_name || app.build.len() > limits::SHORT_NAME_BYTES {
        return invalid(
            format!("the names of the app and of its build must have 1 to {} bytes", limits::SHORT_NAME_BYTES),
            "",
        );
    }

    let paths: BTreeSet<&str> = app.files.iter().map(|file| file.path.as_str()).collect();
    let write_modes = [spec.overwrite, spec.append, spec.replace_partitions];
    let chosen_write_modes = write_modes.into_iter().filter(|is_chosen| *is_chosen).count();
    let is_in_sequence = follows || spec.then.is_some();
    let runs_all_phases = spec.phase == i32::from(Phase::Unspecified);
    let may_stream = runs_all_phases && !appends(spec) && !is_in_sequence;
    let choices = spec.table.unwrap_or_default();
    let answers = [choices.redo_changed, choices.moved, choices.restore_dropped, choices.already_added];
    let switches = [choices.rebuild, choices.drop_deleted, choices.new_partitions, choices.mirror.is_some()];
    let answers_about_inputs = switches.contains(&true) || answers.iter().any(Option::is_some);
    // The output of the previous job counts as an input.
    let input_count = if follows { spec.inputs.len() + 1 } else { spec.inputs.len() };

    let bounds = [
        (app.arguments.len().max(app.flags.len()) <= limits::ARGUMENTS, "too many flags for the app: at most 256"),
        (app.files.len() <= limits::FILES, "too many files for the app: at most 512; pack them into one"),
        (app.files.iter().all(is_file), "each file of the app needs a digest of 32 bytes, a name, and at most 256 MiB"),
        (paths.len() == app.files.len(), "two files of the app have the same name"),
        (app.pushed.len() <= limits::PUSHED_BYTES, "the name under which the app was pushed is too long"),
        (follows || !spec.inputs.is_empty(), "the job has no inputs"),
        (spec.inputs.len() <= limits::INPUTS, "too many inputs: at most 1000; use a glob or a folder"),
        (
            spec.inputs.iter().all(|input| (1..=limits::NAME_BYTES).contains(&input.len())),
            "the name of an input must have 1 to 1024 bytes",
        ),
        (spec.reducers <= limits::PARTS, "too many reducers: at most 10000"),
        (
            spec.map_task_bytes == 0 || limits::MAP_TASK_BYTES.contains(&spec.map_task_bytes),
            "the size of a map task must be 64 KiB to 16 GiB",
        ),
        ((-100..=100).contains(&spec.priority), "the priority must be -100 to 100"),
        (spec.skip_bad_records <= limits::BAD_RECORDS, "at most 100000 bad records can be skipped"),
        (spec.max_attempts <= limits::MAX_ATTEMPTS, "a task can have at most 16 attempts"),
        (spec.format.len() <= limits::SHORT_NAME_BYTES, "unknown input format"),
        (spec.encoding.len() <= limits::SHORT_NAME_BYTES, "unknown encoding"),
        (
            requirements(spec).all(limits::are_capabilities),
            "a job can require at most 16 capabilities, of 1 to 64 bytes",
        ),
        (spec.remote_needs.len() <= limits::REMOTES, "at most 16 functions can run on other workers than their tasks"),
        (limits::are_capabilities(&spec.secrets), "a job can name at most 16 secrets, of 1 to 64 bytes"),
        (spec.labels.len() <= limits::LABELS, "too many labels: at most 32"),
        (
            spec.labels.iter().all(|(name, value)| (1..=63).contains(&name.len()) && value.len() <= 255),
            "a label must have a name of 1 to 63 bytes and a value of at most 255",
        ),
        (chosen_write_modes <= 1, "choose one of overwrite, append and replace_partitions"),
        (!appends(spec) || spec.phase() == Phase::Unspecified, "a job with --phase cannot add to a table"),
        (
            spec.read_ahead == 0 || may_stream,
            "a stream cannot add to a table, belong to a sequence, or run only one phase",
        ),
        (appends(spec) || spec.only_new.is_empty(), "only_new needs append or replace_partitions"),
        (!spec.only_new.is_empty() || !answers_about_inputs, "these choices for the table need only_new"),
        (!choices.rebuild || spec.append, "rebuild needs append"),
        (choices.mirror.is_none() || spec.append, "mirror needs append"),
        (!choices.mixes_inputs || choices.mirror.is_some(), "mixes_inputs needs mirror"),
        (choices.undo.is_none() || (spec.append && spec.only_new.is_empty()), "undo needs append, without only_new"),
        (spec.mark.len() <= limits::SHORT_NAME_BYTES, "the mark is too long"),
        (
            choices.since.is_none() || spec.replace_partitions || choices.undo.is_some(),
            "since needs replace_partitions or undo",
        ),
        (!takes_care(spec) || (spec.append && spec.only_new.is_empty()), "this app needs append, without only_new"),
        (
            spec.only_new.iter().all(|name| name == "*" || spec.input_names.contains(name)),
            "only_new names an input that the job does not have",
        ),
        (Phase::try_from(spec.phase).is_ok(), "unknown phase"),
        (spec.phase() != Phase::Reduce || input_count == 1, "--phase reduce takes exactly one input"),
    ];
    if let Some((_, message)) = bounds.into_iter().find(|(holds, _)| !holds) {
        return invalid(message.into(), "correct the job's spec");
    }

    for folder in folders(spec) {
        check_output(folder)?;
    }
    Ok(())
}

fn is_file(file: &AppFile) -> bool {
    let named = (1..=limits::NAME_BYTES).contains(&file.path.len()) && !file.path.contains('\0');
    let has_sha256 = file.digest.len() == 32;
    named && has_sha256 && file.bytes <= limits::FILE_BYTES
}

fn check_output(name: &str) -> Decision<()> {
    let path = &name[Name::scheme(name).len()..];
    let has_bad_component = path.split('/').any(|component| matches!(component, "" | "." | ".."));
    let is_malformed = has_bad_component || name.contains('\0');
    if is_malformed || name.len() > limits::NAME_BYTES {
        let max_shown_bytes = 100;
        let shown = super::task::truncate(name.into(), max_shown_bytes);
        let message = format!("{shown:?} is not a valid name of an output");
        return invalid(message, "name a folder in the store, such as out/words");
    }
    Ok(())
}

/// Whether two names are equal, or one is a folder that contains the other.
pub(super) fn overlap(a: &str, b: &str) -> bool {
    let (short, long) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn invalid<T>(message: String, next_step: &str) -> Decision<T> {
    Err(refused(Code::Invalid, message, next_step))
}
