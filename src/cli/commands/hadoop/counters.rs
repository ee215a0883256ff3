//! Formats a job's counters as Hadoop prints them: first the framework counters that have an equivalent in Gristmill,
//! then the scripts' counters.

use std::collections::BTreeMap;

use gristmill_engine::job::Report;
use gristmill_engine::stats::intake;

use crate::cli::output::one_line;

/// The message with a job's counters.
///
/// mrjob parses this text by its indentation (`_INDENTED_COUNTER_RE` and `_INDENTED_COUNTER_GROUP_RE` in
/// `logs/step.py`).
pub(super) fn text(report: &Report, input_bytes: u64) -> String {
    let records = match report.emitted {
        // No pairs went to reducers.
        0 => vec![("Map output records", report.output_records)],
        n => vec![("Reduce input records", n), ("Reduce output records", report.output_records)],
    };
    let mut lines = Vec::new();
    group(&mut lines, "Map-Reduce Framework", records);

    // These two names end in a space in Hadoop.
    group(&mut lines, "File Input Format Counters ", [("Bytes Read", input_bytes)]);
    group(&mut lines, "File Output Format Counters ", [("Bytes Written", report.output_bytes)]);
    let mut script_counters: BTreeMap<&str, Vec<(&str, i64)>> = BTreeMap::new();
    for (name, n) in report.counters.iter().filter(|(name, _)| !intake::is_mark(name)) {
        // Counters of scripts are named `GROUP:NAME`.
        let (group, name) = name.split_once(':').unwrap_or(("Counters", name));
        script_counters.entry(group).or_default().push((name, *n));
    }

    for (name, mut counters) in script_counters {
        // Negative counters come last: mrjob mistakes them for group names, and loses the counters after them.
        counters.sort_by_key(|(_, n)| *n < 0);
        group(&mut lines, name, counters);
    }

    let number = lines.iter().filter(|line| line.starts_with("\t\t")).count();
    format!("Counters: {number}\n{}", lines.join("\n"))
}

fn group<'c, N: std::fmt::Display>(
    lines: &mut Vec<String>,
    name: &str,
    counters: impl IntoIterator<Item = (&'c str, N)>,
) {
    lines.push(format!("\t{}", one_line(name)));
    lines.extend(counters.into_iter().map(|(name, n)| format!("\t\t{}={n}", one_line(name))));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_grouped_as_in_hadoop() {
        let counters = [("b:lines", 2), ("a:x: y", -1), ("b:\tz", -3)].map(|(name, n)| (name.to_string(), n)).into();
        let report = Report { emitted: 7, output_records: 5, output_bytes: 40, counters, ..Report::default() };
        assert_eq!(
            text(&report, 90),
            "Counters: 7\n\
             \tMap-Reduce Framework\n\t\tReduce input records=7\n\t\tReduce output records=5\n\
             \tFile Input Format Counters \n\t\tBytes Read=90\n\
             \tFile Output Format Counters \n\t\tBytes Written=40\n\
             \ta\n\t\tx: y=-1\n\tb\n\t\tlines=2\n\t\t\\tz=-3"
        );
        let only_maps = Report { output_records: 5, ..Report::default() };
        assert!(text(&only_maps, 0).contains("\n\t\tMap output records=5\n"));
    }
}
