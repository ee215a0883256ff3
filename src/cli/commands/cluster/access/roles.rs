//! `role`: manages roles, which are sets of rights that users and tokens have. The rights themselves are defined in
//! `control::rights`.

use clap::{Arg, ArgMatches, Command};
use gristmill_cluster::control::rights::{RIGHTS, Right};
use gristmill_proto::v1 as api;
use serde_json::json;

use super::{done, group, list, request, required_arg, text, users, yes_or_empty};
use crate::cli::output::{Failure, output, say};
use gristmill_engine::sizes::counted;

pub(super) fn command(program: &str) -> Command {
    let rights = Arg::new("right").value_name("RIGHT").required(true).num_args(1..);
    group("role", "Manage roles, which are sets of rights")
        .subcommand(
            Command::new("ls")
                .visible_alias("list")
                .about("List roles")
                .arg(output())
                .after_help(format!("Example:\n  {program} role ls -o wide")),
        )
        .subcommand(
            Command::new("rights")
                .about("List all rights, and what they allow")
                .arg(output())
                .after_help(format!("Example:\n  {program} role rights")),
        )
        .subcommand(
            Command::new("put")
                .about("Create a role, or replace one that is not built in")
                .arg(required_arg("name", "NAME", "Name of the role"))
                .arg(
                    rights
                        .help("Rights of the role, as role rights lists them; you can only grant rights that you have"),
                )
                .after_help(format!(
                    "Example:\n  {program} role put operator cluster.read workers.drain jobs.read.any"
                )),
        )
        .subcommand(
            Command::new("rm")
                .about("Remove a role that no user has")
                .arg(required_arg("name", "NAME", "Name of the role"))
                .after_help(format!("Example:\n  {program} role rm operator")),
        )
        .after_help(format!("Example:\n  {program} role ls"))
}

pub(super) fn run(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    match subcommand {
        "ls" => ls(matches),
        "rights" => rights(matches),
        "put" => put(program, matches),
        _ => {
            let name = text(matches, "name");
            done(users(matches)?.remove_role(request(api::RemoveRoleRequest { name: name.clone() })))?;
            say(&format!("{program}: removed role {name}"));
            Ok(())
        }
    }
}

fn ls(matches: &ArgMatches) -> Result<(), Failure> {
    let roles = done(users(matches)?.roles(request(api::RolesRequest {})))?.roles;
    let row = |role: &api::Role| {
        let rights = role.rights.join(" ");
        vec![role.name.clone(), yes_or_empty(role.built_in), role.rights.len().to_string(), rights]
    };
    let json = |role: &api::Role| json!({"name": role.name, "built_in": role.built_in, "rights": role.rights});
    let narrow_columns = 3;
    list(matches, &roles, &["ROLE", "BUILT-IN", "RIGHTS", "WHICH"], narrow_columns, row, json)
}

/// A right, its name, and what it allows.
type RightRow = (Right, &'static str, &'static str);

/// Prints the rights that this version of the program knows.
fn rights(matches: &ArgMatches) -> Result<(), Failure> {
    let row = |(_, name, about): &RightRow| vec![name.to_string(), about.to_string()];
    let json = |(_, name, about): &RightRow| json!({"right": name, "allows": about});
    let head = ["RIGHT", "ALLOWS"];
    list(matches, RIGHTS, &head, head.len(), row, json)
}

fn put(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let rights: Vec<String> = matches.get_many::<String>("right").into_iter().flatten().cloned().collect();
    let name = text(matches, "name");
    let count = rights.len();
    done(users(matches)?.put_role(request(api::Role { name: name.clone(), rights, built_in: false })))?;
    say(&format!("{program}: role {name} now has {}", counted(count as u64, "right")));
    Ok(())
}
