//! The flags of `run python`. The hidden flags are set by the Python package. Flags whose ids begin with `job.` are not
//! sent to a cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use gristmill_engine::convert::RowFlags;
use gristmill_engine::registry::Files;
use gristmill_engine::steps::flags::{InputFlags, PassFlags};

use crate::python::install::installation::ScriptFlags;
use crate::python::plan::Plan;
use crate::sandbox::flags::{SandboxFlags, SandboxMode};

/// Ids of the flags that limit a job to one thread, because they need a single interpreter.
pub const SERIAL: [&str; 3] = ["job.debug", "job.limit", "job.attach"];
/// Maximum bytes of all parameters as JSON, which must fit into one environment variable.
const MAX_PARAMS: usize = 60 << 10;
const HEADING: &str = "Only with run";

/// Run the functions of a Python file
///
/// The file defines map(key, value), which yields pairs, and optionally reduce(key, values), combine(key, values),
/// partition(key, parts) and setup(). map gets the input's name as key and a line as value. For Parquet files and with
/// --input-format csv, the value is a row as a dictionary; with json, it is parsed. With --output-format, the last
/// function may yield dictionaries. See docs/reference/job-files.md for all details.
///
/// A job of several steps defines steps = [step(map=f, reduce=g), ...] instead. To join two inputs, define
/// inputs = ["a", "b"] and steps = [step(map=f, join=g)], and run it with --input a=INPUT --input b=INPUT. g(key, a, b)
/// gets each two values with the same key; how="left" also keeps those of a without a match. See docs/guides/steps.md.
#[derive(clap::Args)]
#[command(mut_arg("cmdenv", |arg| arg.visible_alias("env")))]
pub(crate) struct Flags {
    #[command(flatten)]
    pub(crate) script: ScriptFlags,
    /// Parameter of the job, which its code finds in gristmill.params; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    param: Vec<(String, String)>,
    /// Skip the shuffle: the output of map is the result
    #[arg(long)]
    pub(crate) map_only: bool,
    /// Write a folder for each key of the output, with parts that hold its values
    #[arg(long, conflicts_with = "rows.format")]
    pub(crate) split_by_key: bool,
    /// Maximum number of attempts of a task
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) attempts: u32,
    /// Seconds without progress after which code is killed; 0: no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub(crate) timeout: u64,
    /// Keep finished tasks in DIR. The same command then runs only the tasks that are missing, or whose code or input has
    /// changed
    #[arg(id = "job.checkpoint", long = "checkpoint", value_name = "DIR", help_heading = HEADING)]
    pub(crate) checkpoint: Option<PathBuf>,
    /// Run the code in one interpreter on this terminal, without a sandbox: breakpoint() works, and an exception starts pdb
    #[arg(id = "job.debug", long = "debug", help_heading = HEADING)]
    pub(crate) debug: bool,
    /// Map only the first N records of the input, or of each named input
    #[arg(id = "job.limit", long = "limit", value_name = "N", conflicts_with = "job.checkpoint", help_heading = HEADING)]
    pub(crate) limit: Option<u64>,
    /// The interpreter that listens at this socket runs the code
    #[arg(id = "job.attach", long = "attach", hide = true)]
    pub(crate) attach: Option<PathBuf>,
    /// Deliver the output to this folder while the job runs
    #[arg(id = "job.deliver", long = "deliver", hide = true, requires = "plan")]
    pub(crate) deliver: Option<PathBuf>,
    /// Share the interpreters with the other plans of this process
    #[arg(id = "job.resident", long = "resident", hide = true, requires = "plan")]
    pub(crate) resident: bool,
    /// On a worker, share the interpreters with the user's other plans that have this state
    #[arg(long, hide = true, requires = "plan")]
    pub(crate) warm: Option<String>,
    /// The job's user. Workers set this, and a second one is an error
    #[arg(id = "worker.user", long = "worker-user", hide = true, default_value = "")]
    pub(crate) user: String,
    /// Ship the modules in this folder instead of those of PYTHONPATH
    #[arg(id = "job.modules", long = "modules", hide = true)]
    _modules: Option<PathBuf>,
    /// The script is the plan of a Dataset
    #[arg(long, hide = true)]
    pub(crate) plan: Option<Plan>,
    /// Write the output as the pairs of a dataset
    #[arg(long, hide = true, conflicts_with_all = ["rows.format", "split_by_key"])]
    pub(crate) pairs: bool,
    /// Report an exception in a form that Python can raise again
    #[arg(long, hide = true)]
    pub(crate) raises: bool,
    #[command(flatten)]
    pub(crate) rows: RowFlags,
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    pub(crate) passes: PassFlags,
    #[command(flatten)]
    pub(crate) sandbox: SandboxFlags,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write NAME=VALUE")?;
    Ok((name.into(), value.into()))
}

impl Flags {
    /// Rejects local-only flags in a cluster's job, and applies the settings that `--debug` and `--attach` imply.
    pub(crate) fn settle(&mut self, files: Files<'_>) -> Result<(), String> {
        let is_attached = self.debug || self.attach.is_some();
        let has_folder = self.checkpoint.is_some() || self.deliver.is_some();
        let is_local = is_attached || self.resident || has_folder || self.limit.is_some();

        // A job from another machine must not write to this one, or leave the sandbox.
        if is_local && !matches!(files, Files::Here) {
            return Err("--checkpoint, --debug and --limit work only with run".into());
        }

        if is_attached {
            self.attempts = 1;
            self.sandbox.sandbox = SandboxMode::Off;
        }

        self.sandbox.inherits_limits = self.resident;
        if self.params().len() > MAX_PARAMS {
            return Err(format!("the parameters exceed {} KiB; ship large ones with --file", MAX_PARAMS >> 10));
        }
        Ok(())
    }

    /// The parameters as JSON.
    pub(crate) fn params(&self) -> String {
        let params: BTreeMap<_, _> = self.param.iter().cloned().collect();
        serde_json::json!(params).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_of_a_cluster_names_no_path_of_its_worker() {
        let plan = r#"--plan={"graph": {"inputs": [], "steps": []}, "reads": [], "sorts": {}, "samples": false,
            "fingerprints": {}, "dependencies": {}}"#;
        for flag in ["--deliver=x", "--checkpoint=x", "--attach=x"] {
            let command = <Flags as clap::Args>::augment_args(clap::Command::new("python"));
            let matches = command.try_get_matches_from(["python", plan, flag, "job.plan"]).unwrap();
            let mut flags = <Flags as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
            assert!(flags.settle(Files::Elsewhere).is_err() && flags.settle(Files::Here).is_ok(), "{flag}");
        }
    }
}
