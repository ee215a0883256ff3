//! Words the advice in messages for pages, which have controls where the command line has flags and commands.

use gristmill_engine::error::{Advice, Message};

use super::submit::Field;

/// The beginnings of the API's next steps that name a command, and their words on a page.
const COMMANDS: [(&str, &str); 12] = [
    ("upload the files with `gristmill data put`", "upload the files, or look up their names on the Data page"),
    ("see `gristmill jobs`", "see the Jobs page"),
    ("see `gristmill job logs ", "see the job's Logs"),
    ("see `gristmill run ", "check the app's flags"),
    ("see `gristmill apps`", "choose another app, or run masters of a build that has it"),
    ("see `gristmill workers`", "see the Workers page"),
    ("see `gristmill worker pool ls`", "see the Workers page"),
    ("drain it with `gristmill worker drain`", "click Drain on the Workers page"),
    ("see `gristmill user ls`", "see the Users page"),
    ("see `gristmill role ls`", "the Users page lists the roles"),
    ("log in with `gristmill login`", "log in again"),
    ("change it with `gristmill passwd`", "click your name to change it"),
];

/// A message or a note in the words of the pages. Its facts, which may quote a user's text, stay as they are.
pub(crate) fn message(text: &str) -> String {
    Message::read(text).worded(words_of)
}

/// The `next_step` of an error in the words of the pages.
pub(crate) fn next_step(text: &str) -> String {
    let text = message(text);
    let mut steps = Vec::new();
    for step in text.split("; ") {
        let command = COMMANDS.iter().find(|(beginning, _)| step.starts_with(beginning));
        steps.push(command.map_or(step, |(_, words)| words));
    }
    steps.join("; ")
}

/// An error and its `next_step` as one line in the words of the pages.
pub(crate) fn line(facts: &str, step: &str) -> String {
    let facts = message(facts);
    if step.is_empty() { facts } else { format!("{facts}; {}", next_step(step)) }
}

fn words_of(advice: Advice) -> String {
    use Field::{AllowEmpty, BadRecords, Compress, Encoding, Flags, Format, Overwrite};

    match advice {
        Advice::SkipBadRecords => format!("{BadRecords} in the form lets a job skip some"),
        Advice::CorrectOrSkip => format!("correct the record or the app, or set {BadRecords} in the form"),
        Advice::NameEncoding => format!("if all inputs have another encoding, set {Encoding} in the form"),
        Advice::NameUtf16 => format!("if it is UTF-16, set {Encoding} in the form to utf-16le or utf-16be"),
        Advice::NameEncodingOrUseBytes => format!("set {Encoding} in the form, or use bytes"),
        Advice::NameHeaderRow => format!("name its row in {Format} in the form, as in csv,header=1"),
        Advice::SayIfRowIsHeader => {
            format!("if that row is data, set {Format} in the form to csv,header=none, otherwise to csv,header=1")
        }
        Advice::ChooseQuoting => format!(
            "set {Format} in the form to csv,quote=none if quotes are ordinary characters, or to \
             csv,escape=backslash if a backslash escapes them"
        ),
        Advice::ReadArrayWhole => format!("for one record, set {Format} in the form to whole"),
        Advice::ReadMediaWhole => format!("leave it out, or set {Format} in the form to whole"),
        Advice::CheckFormat => format!("check {Format} in the form"),
        Advice::NameNoFormat => format!("and not with {Format} other than parquet"),
        Advice::LeaveColumnOut | Advice::LeaveItsColumnOut | Advice::AllowNetwork => {
            format!("{advice} in the form's {Flags}")
        }

        Advice::ChooseHowToWrite | Advice::RenameOrOverwrite => format!("choose another name, or tick {Overwrite}"),
        Advice::OverwriteSpares => format!("{Overwrite} leaves it alone"),
        Advice::ReplacePartition => "only the command line and Python can replace a partition of a table".into(),
        Advice::ResubmitOrOverwrite => format!("submit the job again with another output, or with {Overwrite}"),
        Advice::WaitOrOverwrite => format!("wait for that job, or submit it again with {Overwrite}"),
        Advice::AllowEmpty => format!("if that is meant, tick {AllowEmpty} in the form"),
        Advice::UseSnappy => format!("set {Compress} to zstd or gzip, or leave it unset for Snappy"),

        Advice::RaiseTaskMemory => format!("--task-memory in the form's {Flags}, up to the worker's limit"),
        Advice::DenyNetwork => advice.to_string(),

        // No page has a control for the others, such as the choices for a table.
        _ if advice.text().contains("--") => format!("on the command line, {advice}"),
        _ => advice.to_string(),
    }
}
