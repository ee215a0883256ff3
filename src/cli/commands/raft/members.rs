//! `raft members`, `raft remove` and `raft transfer`: requests to a running node. Any member can be contacted, and the
//! leader carries out the changes.

use clap::{Arg, ArgMatches, Command};
use gristmill_proto::internal::v1::{Member, NodeStatus};
use serde_json::json;

use super::{ask, id_text, json, parse_id, remote_command};
use crate::cli::output::{Failure, stdout};

pub(super) fn members_command(program: &str) -> Command {
    remote_command("members")
        .about("List the members of a cluster, as a node sees them")
        .arg(json().help("Print one line of JSON"))
        .after_help(format!("Example:\n  {program} raft members --at 127.0.0.1:7070"))
}

pub(super) fn remove_command(program: &str) -> Command {
    remote_command("remove")
        .about("Remove a node from its cluster permanently")
        .long_about(
            "Remove a node from its cluster permanently\n\n\
             For a node whose folder is lost, or that will not return. The node need not run. Its id cannot join \
             again: with an empty folder, the node joins under a new id.",
        )
        .arg(id_arg().required(true).help("The node's id, as raft members shows it"))
        .after_help(format!("Example:\n  {program} raft remove 3fa94c21d0b7e865 --at 127.0.0.1:7070"))
}

pub(super) fn transfer_command(program: &str) -> Command {
    remote_command("transfer")
        .about("Hand the leadership of a cluster to another node")
        .arg(id_arg().help("Id of the new leader; by default any other node with a vote"))
        .after_help(format!("Example:\n  {program} raft transfer --at 127.0.0.1:7070"))
}

fn id_arg() -> Arg {
    Arg::new("id").value_name("ID").value_parser(parse_id)
}

pub(super) fn members(matches: &ArgMatches) -> Result<(), Failure> {
    let status = ask(matches, |client| async move { client.status().await })?;
    stdout::print(if matches.get_flag("json") { as_json(&status) } else { as_text(&status) })
}

pub(super) fn remove(matches: &ArgMatches) -> Result<(), Failure> {
    let id = matches.get_one("id").copied().unwrap_or(0);
    ask(matches, |client| async move { client.remove(id).await })?;
    stdout::print(format!("removed node {}\n", id_text(id)))
}

pub(super) fn transfer(matches: &ArgMatches) -> Result<(), Failure> {
    let target = matches.get_one("id").copied();
    let leader = ask(matches, |client| async move { client.transfer(target).await })?;
    stdout::print(format!("node {} at {} leads\n", id_text(leader.id), leader.address))
}

fn leads(status: &NodeStatus, id: u64) -> bool {
    status.leader.as_ref().is_some_and(|leader| leader.id == id)
}

fn as_text(status: &NodeStatus) -> String {
    let mut text = format!("cluster {}, term {}\n", id_text(status.cluster), status.term);
    let line = |role: &str, member: &Member| format!("{role:<8}  {}  {}\n", id_text(member.id), member.address);
    for voter in &status.voters {
        let role = if leads(status, voter.id) { "leader" } else { "voter" };
        text += &line(role, voter);
    }
    for learner in &status.learners {
        text += &line("learner", learner);
    }
    text
}

fn as_json(status: &NodeStatus) -> String {
    let member_json = |member: &Member, votes: bool| {
        let is_leader = leads(status, member.id);
        json!({"id": id_text(member.id), "address": member.address, "votes": votes, "leads": is_leader})
    };
    let voters = status.voters.iter().map(|voter| member_json(voter, true));
    let learners = status.learners.iter().map(|learner| member_json(learner, false));
    let members: Vec<_> = voters.chain(learners).collect();

    let asked = json!({
        "id": id_text(status.id), "role": status.role, "last": status.last, "committed": status.committed,
        "applied": status.applied, "snapshot": status.snapshot,
    });
    let leader = status.leader.as_ref().map(|leader| id_text(leader.id));
    let cluster = json!({
        "cluster": id_text(status.cluster), "term": status.term, "leader": leader,
        "members": members, "asked": asked,
    });
    format!("{cluster}\n")
}
