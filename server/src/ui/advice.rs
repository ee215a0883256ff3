//! Words the advice in messages for pages, which have controls where the command line has flags and commands.

use gristmill_engine::error::{Advice, Message};

use super::submit::Field;

/// A message or a note in the words of the pages. Its facts, which may quote a user's text, stay as they are.
pub(crate) fn worded(message: &Message) -> String {
    message.worded(words_of).into()
}

/// An error and its `next_step` as one line in the words of the pages.
pub(crate) fn line(message: &Message, next_step: &Message) -> String {
    let message = worded(message);
    if next_step.is_empty() { message } else { format!("{message}; {}", worded(next_step)) }
}

fn words_of(advice: Advice) -> Option<String> {
    use Field::{AllowEmpty, BadRecords, Compress, Encoding, Flags, Format, Overwrite};

    Some(match advice {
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

        Advice::UploadFiles => "upload the files, or look up their names on the Data page".into(),
        Advice::SeeJobs => "see the Jobs page".into(),
        Advice::SeeLogs => "see the job's Logs".into(),
        Advice::SeeAppHelp => "check the app's flags".into(),
        Advice::SeeApps => "choose another app, or run masters of a build that has it".into(),
        Advice::SeeWorkers | Advice::SeePools => "see the Workers page".into(),
        Advice::DrainWorker => "click Drain on the Workers page".into(),
        Advice::SeeUsers => "see the Users page".into(),
        Advice::SeeRoles => "the Users page lists the roles".into(),
        Advice::LogIn => "log in again".into(),
        Advice::ChangePassword => "click your name to change it".into(),

        // No page has a control for the others, such as the choices for a table.
        _ if advice.text().contains("--") => format!("on the command line, {advice}"),
        _ => return None,
    })
}
