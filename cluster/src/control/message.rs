//! A [`Message`] in the API and between nodes: its text, with its advice and its place as fields beside it.
//!
//! A text without fields, as in a history of an earlier release, is a plain message.

use gristmill_engine::error::{Advice, Message, Place};
use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::{self as api, JobError, MessageFields};

use super::limits;
use super::task::truncate;

/// The fields of a message. `None` if it has neither advice nor a place.
pub type Fields = Option<Box<MessageFields>>;

/// The fields to send beside the text of a message, within their limits.
pub fn fields(message: &Message) -> Fields {
    let mut advice = Vec::new();
    for (piece, range) in message.advice() {
        if let (Ok(start), Ok(end)) = (range.start.try_into(), range.end.try_into()) {
            advice.push(api::Advice { name: piece.name(), start, end });
        }
    }

    let place = message.place().cloned().unwrap_or_default();
    let Place { task, attempt, path, offset, exception, function, file, line, reason } = place;
    let fields = MessageFields { advice, task, attempt, path, offset, exception, function, file, line, reason };
    bounded(message, Some(Box::new(fields)))
}

/// The reverse of [`fields`]. Advice that this release does not know stays as plain text.
pub fn read(text: &str, fields: &Fields) -> Message {
    let Some(fields) = fields.as_deref().cloned() else { return text.into() };
    let MessageFields { advice, task, attempt, path, offset, exception, function, file, line, reason } = fields;
    let known = |piece: api::Advice| Some((Advice::named(&piece.name)?, piece.start as usize..piece.end as usize));
    let message = Message::with_advice(text.into(), advice.into_iter().filter_map(known));
    message.at(Place { task, attempt, path, offset, exception, function, file, line, reason })
}

/// Why a job has failed or was cancelled.
pub fn job_error(reason: Reason, message: impl Into<Message>, next_step: impl Into<Message>) -> JobError {
    let message = message.into();
    let next_step = next_step.into();
    JobError {
        reason: reason.into(),
        fields: fields(&message),
        next_step_fields: fields(&next_step),
        message: message.into(),
        next_step: next_step.into(),
    }
}

/// The message of a job's error, and its next step.
pub fn of_job_error(error: &JobError) -> (Message, Message) {
    (read(&error.message, &error.fields), read(&error.next_step, &error.next_step_fields))
}

/// The fields that the replicated state keeps beside `text`. Below [`limits::FIELDS_LEVEL`] it keeps none, because
/// masters of the previous release drop them.
pub(super) fn replicated(level: u32, text: &str, fields: Fields) -> Fields {
    if level < limits::FIELDS_LEVEL { None } else { bounded(text, fields) }
}

/// Applies the limits to fields, and drops the advice that lies beyond the end of `text`.
pub(super) fn bounded(text: &str, fields: Fields) -> Fields {
    let MessageFields { mut advice, task, attempt, path, offset, exception, function, file, line, reason } = *fields?;
    advice.retain(|piece| piece.end as usize <= text.len() && piece.name.len() <= limits::SHORT_NAME_BYTES);
    advice.truncate(limits::ADVICE);

    let cut = |text: String| truncate(text, limits::FIELD_BYTES);
    let fields = MessageFields {
        advice,
        task: task.map(cut),
        attempt: attempt.map(cut),
        // The beginning of a path would name another file.
        path: path.filter(|path| path.len() <= limits::NAME_BYTES),
        offset,
        exception: exception.map(cut),
        function: function.map(cut),
        file: file.map(cut),
        line,
        reason: reason.map(cut),
    };
    if fields == MessageFields::default() { None } else { Some(Box::new(fields)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_advice_survives_the_wire() {
        for advice in Advice::ALL {
            let message = Message::advised("é", *advice).at(Place::of_path("in/a"));
            assert_eq!(read(&message, &fields(&message)), message);
        }
    }

    #[test]
    fn a_text_without_fields_has_no_advice() {
        assert!(read(Advice::SkipBadRecords.text(), &None).advice().is_empty());
    }

    #[test]
    fn fields_are_bounded() {
        let long = "é".repeat(limits::NAME_BYTES);
        let mut message = Message::default().at(Place { reason: Some(long.clone()), ..Place::of_path(long) });
        for advice in Advice::ALL {
            message = message + *advice;
        }

        let kept = fields(&message).unwrap_or_default();
        assert_eq!(kept.advice.len(), limits::ADVICE);
        assert_eq!(kept.path, None);
        assert_eq!(kept.reason.as_ref().map(String::len), Some(limits::FIELD_BYTES));
        assert_eq!(bounded("cut", Some(kept)).map(|cut| cut.advice.len()), Some(0));
    }
}
