//! Parses the standard error of user code. Lines with a special prefix report counters and status. All other lines are
//! messages for the user. Every buffer is bounded, because the code may write forever.

use std::collections::VecDeque;

use gristmill_engine::runner::Counters;
use gristmill_engine::stats::counters;

/// Longest line that is kept, in bytes. An ellipsis replaces the rest, by which a worker finds a truncated secret.
const MAX_LINE: usize = 4 << 10;
/// Number of most recent lines that are kept for the error message.
const MAX_KEPT: usize = 20;
/// Maximum number of lines shown per attempt. Later lines appear only in the error message, if the attempt fails.
const MAX_SHOWN: u64 = 1000;

/// Standard error of an attempt so far: counters, status and the last lines.
pub(crate) struct StderrLog {
    prefix: Option<String>,
    /// The current line, whose terminator has not arrived yet.
    line: Vec<u8>,
    pub(crate) counters: Counters,
    /// The last status that the code reported.
    pub(crate) status: Option<String>,
    pub(crate) last_lines: VecDeque<String>,
    shown: u64,
}

impl StderrLog {
    pub(crate) fn new(prefix: Option<String>) -> Self {
        Self {
            prefix,
            line: Vec::new(),
            counters: Counters::new(),
            status: None,
            last_lines: VecDeque::new(),
            shown: 0,
        }
    }

    /// Resets the log for another attempt.
    pub(crate) fn forget(&mut self) {
        *self = Self::new(self.prefix.take());
    }

    /// Parses bytes of standard error. Calls `show` with each line that is to be shown.
    pub(crate) fn parse(&mut self, bytes: &[u8], show: &mut dyn FnMut(&str)) {
        for piece in bytes.split_inclusive(|b| *b == b'\n' || *b == b'\r') {
            let (text, ended) = match piece.split_last() {
                Some((b'\n' | b'\r', text)) => (text, true),
                _ => (piece, false),
            };
            let room = MAX_LINE.saturating_sub(self.line.len());
            self.line.extend_from_slice(&text[..text.len().min(room)]);
            if ended {
                self.end(show);
            }
        }
    }

    /// Ends the current line, complete or not.
    pub(crate) fn end(&mut self, show: &mut dyn FnMut(&str)) {
        if self.line.is_empty() {
            return;
        }

        let is_cut = self.line.len() >= MAX_LINE;
        let bytes = std::mem::take(&mut self.line);
        let mut line = String::from_utf8_lossy(&bytes).into_owned();
        if is_cut {
            let max_len = MAX_LINE - '…'.len_utf8();
            line.truncate(line.floor_char_boundary(max_len));
            line.push('…');
        }

        if let Some(prefix) = &self.prefix
            && let Some(report) = line.strip_prefix(prefix)
        {
            let is_report = self.parse_report(report, is_cut);
            if is_report {
                return;
            }
        }
        self.add_message(line, show);
    }

    /// Parses a counter or a status; `false` if the line is neither.
    fn parse_report(&mut self, report: &str, is_cut: bool) -> bool {
        if let Some(status) = report.strip_prefix("status:") {
            self.status = Some(status.to_string());
            return true;
        }

        let Some(counter) = report.strip_prefix("counter:") else { return false };
        if is_cut {
            // The line was truncated, so the amount is lost. Add the counter anyway, so that its overlong name fails
            // the job.
            counters::add(&mut self.counters, counter.into(), 0);
            return true;
        }

        let fields: Vec<&str> = counter.split(',').collect();
        let [group, name, amount] = fields[..] else { return false };
        let Ok(amount) = amount.trim().parse::<i64>() else { return false };
        counters::add(&mut self.counters, format!("{}:{}", group.trim(), name.trim()), amount);
        true
    }

    fn add_message(&mut self, line: String, show: &mut dyn FnMut(&str)) {
        match self.shown {
            ..MAX_SHOWN => show(&line),
            MAX_SHOWN => show("further messages are omitted"),
            _ => {}
        }

        self.shown = self.shown.saturating_add(1);
        if self.last_lines.len() == MAX_KEPT {
            self.last_lines.pop_front();
        }
        self.last_lines.push_back(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_all(pieces: &[&[u8]]) -> (StderrLog, Vec<String>) {
        let (mut said, mut shown) = (StderrLog::new(Some("reporter:".into())), Vec::new());
        pieces.iter().for_each(|piece| said.parse(piece, &mut |line| shown.push(line.to_string())));
        said.end(&mut |line| shown.push(line.to_string()));
        (said, shown)
    }

    #[test]
    fn counters_and_status_are_not_shown() {
        let text = b"reporter:counter:G,lines,2\nhello\nreporter:counter:G,lines,3\nreporter:counter:G,down,-7\n\
            reporter:status:half\nreporter:status:done\nlast";
        for size in [1, 3, text.len()] {
            let (said, shown) = parse_all(&text.chunks(size).collect::<Vec<_>>());
            assert_eq!(said.counters, [("G:lines".into(), 5), ("G:down".into(), -7)].into());
            assert_eq!(said.status.as_deref(), Some("done"));
            assert_eq!(shown, ["hello", "last"]);
        }
    }

    #[test]
    fn a_malformed_counter_is_shown_as_a_message() {
        for line in ["reporter:counter:a,b", "reporter:counter:a,b,c,1", "reporter:counter:a,b,x", "reporter:other:1"] {
            let (said, shown) = parse_all(&[line.as_bytes(), b"\n"]);
            assert!(said.counters.is_empty());
            assert_eq!(shown, [line]);
        }
    }

    #[test]
    fn lines_and_counters_are_limited() {
        let long = vec![b'x'; 1 << 20];
        let (said, shown) = parse_all(&[&long, b"\n"]);
        assert_eq!((shown[0].len(), said.last_lines[0].len()), (MAX_LINE, MAX_LINE));
        let lines: Vec<u8> = (0..5000).flat_map(|i| format!("line {i}\n").into_bytes()).collect();
        let (said, shown) = parse_all(&[&lines]);
        assert_eq!((shown.len() as u64, said.last_lines.len()), (MAX_SHOWN + 1, MAX_KEPT));
        assert_eq!(said.last_lines.back().map(String::as_str), Some("line 4999"));
        let counters: Vec<u8> = (0..9000).flat_map(|i| format!("reporter:counter:g,{i},1\n").into_bytes()).collect();
        assert_eq!(parse_all(&[&counters]).0.counters.len(), counters::MAX_COUNTERS + 1);
    }
}
