//! `context`: manages names for clusters, like kubectl's contexts. `client::context` stores them.

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _};
use serde_json::json;

use super::json_array;
use crate::cli::output::{Failure, output, stdout, table};
use crate::client::context::Contexts;
use crate::client::options::{Secured, Target};

pub(super) fn command(program: &str) -> Command {
    let name = || Arg::new("name").value_name("NAME").required(true);
    let add = Command::new("add")
        .about("Add a context, which is a name for a cluster; the first one becomes the current one")
        .arg(name().help("Name of the context"))
        .arg(Arg::new("address").value_name("ADDRESS").required(true).help(
            "Address of any master, as HOST:PORT or https://HOST:PORT, or of several, separated by commas. Once \
                     the cluster has been reached, commands use its other masters if this one is down",
        ))
        .arg(Arg::new("use").long("use").action(ArgAction::SetTrue).help("Make it the current context"))
        .after_help(format!(
            "Example:\n  {program} context add prod https://gristmill.example.com:7070 --tls-ca ca.pem"
        ));
    Command::new("context")
        .about("Manage contexts, which are names for clusters")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(Secured::augment_args(add))
        .subcommand(
            Command::new("use")
                .about("Set the current context, which commands use unless they name a cluster")
                .arg(name().help("Name of the context"))
                .after_help(format!("Example:\n  {program} context use prod")),
        )
        .subcommand(
            Command::new("ls")
                .visible_alias("list")
                .about("List contexts")
                .arg(output())
                .after_help(format!("Example:\n  {program} context ls")),
        )
        .subcommand(
            Command::new("rm")
                .about("Remove a context")
                .arg(name().help("Name of the context"))
                .after_help(format!("Example:\n  {program} context rm prod")),
        )
        .after_help(format!(
            "Example:\n  {program} context add prod https://gristmill.example.com:7070 --tls-ca ca.pem"
        ))
}

pub(super) fn context(matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let mut contexts = Contexts::load()?;
    let name = || matches.get_one::<String>("name").cloned().unwrap_or_default();
    match subcommand {
        "add" => {
            let name = name();
            if !(1..=64).contains(&name.len()) || name.contains(char::is_whitespace) {
                return Err(Failure::Usage(
                    "the name of a context must have 1 to 64 characters, without spaces".into(),
                ));
            }

            let mut secured = Secured::from_arg_matches(matches)?;
            // Store absolute paths: later commands may run in another folder.
            for file in [&mut secured.tls_ca, &mut secured.tls_cert, &mut secured.tls_key].into_iter().flatten() {
                let failed = |source| Failure::File { action: "find", path: file.clone(), source };
                *file = std::path::absolute(&*file).map_err(failed)?;
            }

            let at = matches.get_one::<String>("address").cloned().unwrap_or_default();
            let target = Target { at, secured };

            // Validate the settings before storing them.
            let wire = target.secured.wire()?;
            for address in &target.addresses()? {
                wire.check(address).map_err(|e| Failure::Usage(e.to_string()))?;
            }

            if contexts.contexts.is_empty() || matches.get_flag("use") {
                contexts.current = Some(name.clone());
            }

            contexts.contexts.insert(name, target);
            Ok(contexts.store()?)
        }
        "use" => {
            contexts.get(&name())?;
            contexts.current = Some(name());
            Ok(contexts.store()?)
        }
        "rm" => {
            contexts.get(&name())?;
            contexts.contexts.remove(&name());
            contexts.current.take_if(|current| *current == name());
            Ok(contexts.store()?)
        }
        _ => list(&contexts, matches),
    }
}

fn list(contexts: &Contexts, matches: &ArgMatches) -> Result<(), Failure> {
    let is_current = |name: &String| contexts.current.as_ref() == Some(name);
    stdout::print(match matches.get_one::<String>("output").map_or("table", String::as_str) {
        "json" => {
            let as_json = |(name, target): (&String, &Target)| {
                let current = is_current(name);
                json!({"name": name, "current": current, "target": target})
            };
            json_array(contexts.contexts.iter().map(as_json))
        }
        "name" => contexts.contexts.keys().map(|name| name.clone() + "\n").collect(),
        format => {
            let head = ["CURRENT", "NAME", "ADDRESS", "TLS-CA"];
            let row = |(name, target): (&String, &Target)| {
                let mark = if is_current(name) { "*" } else { "" };
                let authority = target.secured.tls_ca.as_ref().map(|path| path.display().to_string());
                vec![mark.to_string(), name.clone(), target.at.clone(), authority.unwrap_or_default()]
            };
            let mut rows = vec![head.map(String::from).to_vec()];
            rows.extend(contexts.contexts.iter().map(row));

            let columns = if format == "wide" { head.len() } else { head.len() - 1 };
            for row in &mut rows {
                row.truncate(columns);
            }
            table(&rows)
        }
    })
}
