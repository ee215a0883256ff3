//! Flags of apps that may have steps. Flags whose ids begin with `job.` are read by the process that schedules the
//! passes, and are not sent to workers.

use std::collections::BTreeMap;

use clap::ArgMatches;

use super::Pass;

const INPUT: &str = "job.named-input";
const KEEP: &str = "job.keep-steps";

// No documentation comments on these structs: clap would use them as the app's help text.

#[derive(Clone, Debug, clap::Args)]
#[expect(missing_docs, reason = "clap would print it")]
pub struct InputFlags {
    /// File, folder or glob for one of the inputs that a job with steps names; may be given several times
    #[arg(id = INPUT, long = "input", value_name = "NAME=INPUT", value_parser = named)]
    _inputs: Vec<(String, String)>,
}

#[derive(Clone, Debug, clap::Args)]
#[expect(missing_docs, reason = "clap would print it")]
pub struct PassFlags {
    /// Also write the result of each step but the last, as text, to a folder below DIR
    #[arg(id = KEEP, long = "keep-steps", value_name = "DIR", value_parser = folder)]
    _keep: Option<String>,
    /// Run only this pass
    #[arg(long, hide = true)]
    pub pass: Option<Pass>,
}

fn named(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, input)| !name.is_empty() && !input.is_empty());
    let (name, input) = pair.ok_or("write NAME=INPUT, or give the only input of a job without --input")?;
    Ok((name.into(), input.into()))
}

fn folder(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains("://") { Err("name a folder, not a URL".into()) } else { Ok(text.into()) }
}

/// The user's flags for a job with steps.
#[derive(Debug, Default)]
pub struct Request {
    /// The files, folders and globs of each input, by its name.
    pub inputs: BTreeMap<String, Vec<String>>,
    /// The folder of `--keep-steps`.
    pub keep: Option<String>,
}

impl Request {
    /// Reads the flags of any app. `has_unnamed` says whether the user has also given inputs without a name.
    ///
    /// # Errors
    /// Fails if only some inputs have a name.
    pub fn new(matches: &ArgMatches, has_unnamed: bool) -> Result<Self, String> {
        let keep = matches.try_get_one(KEEP).ok().flatten().cloned();
        let mut request = Self { keep, ..Self::default() };
        if let Ok(Some(inputs)) = matches.try_get_many::<(String, String)>(INPUT) {
            for (name, input) in inputs {
                request.inputs.entry(name.clone()).or_default().push(input.clone());
            }
        }
        if has_unnamed && !request.inputs.is_empty() {
            return Err("some inputs have no name; write --input NAME=INPUT for each, and put globs in quotes".into());
        }
        Ok(request)
    }

    /// Checks the request for a job that has no steps.
    ///
    /// # Errors
    /// Fails if a flag needs steps.
    pub fn without_steps(&self) -> Result<(), String> {
        if !self.inputs.is_empty() {
            return Err("--input NAME=INPUT needs a job with steps; give its inputs without this flag".into());
        }
        if self.keep.is_some() {
            return Err("--keep-steps needs a job with steps".into());
        }
        Ok(())
    }
}

/// The error for a `--keep-steps` folder whose results would lie inside the output, or would replace inputs.
pub const KEPT_APART: &str = "--keep-steps needs a folder outside of the output, and without inputs of the job";
