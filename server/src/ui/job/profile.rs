//! Shows where the interpreters of a Dataset spent their time. Each task writes its times to its log as a JSON note
//! (`_task/profile.py`).

use std::collections::BTreeMap;

use gristmill_proto::v1 as api;
use maud::{Markup, html};
use serde::Deserialize;

use crate::ui::duration;

/// Maximum number of functions shown. `MAX_PLACES` limits the (function, line) pairs that are recorded. Both limits are
/// needed because a job's code can forge these notes.
const ROWS: usize = 10;
const MAX_PLACES: usize = 1_000;

/// Seconds spent, by (function, source line).
#[derive(Default)]
pub(crate) struct Profile(BTreeMap<(String, String), f64>);

#[derive(Deserialize)]
struct Note {
    times: Vec<(String, String, f64)>,
}

impl Profile {
    pub(crate) fn add(&mut self, line: &api::LogLine) {
        let Ok(note) = serde_json::from_str::<Note>(&line.data) else { return };

        for (function, line, seconds) in note.times {
            let place = (function, line);
            let has_room = self.0.len() < MAX_PLACES || self.0.contains_key(&place);
            if seconds > 0.0 && has_room {
                *self.0.entry(place).or_default() += seconds;
            }
        }
    }

    /// All functions, slowest first, each with its total seconds and its slowest line.
    fn functions(&self) -> Vec<(&str, f64, &str)> {
        let mut places: Vec<_> = self.0.iter().collect();
        places.sort_by(|(_, a_seconds), (_, b_seconds)| b_seconds.total_cmp(a_seconds));
        let mut functions = BTreeMap::<&str, (f64, &str)>::new();
        for ((function, line), seconds) in places {
            let (sum, slowest) = functions.entry(function).or_default();
            *sum += seconds;
            if slowest.is_empty() {
                *slowest = line;
            }
        }

        let mut functions: Vec<_> = functions.into_iter().map(|(name, (sum, line))| (name, sum, line)).collect();
        functions.sort_by(|(_, a_seconds, _), (_, b_seconds, _)| b_seconds.total_cmp(a_seconds));
        functions
    }
}

pub(super) fn profile(profile: &Profile) -> Markup {
    let total: f64 = profile.0.values().sum();
    html! {
        @if total > 0.0 {
            h2 { "Time by function" }
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Time in" }
                            th.number { "Took" }
                            th.number { "Share" }
                            th { "Mostly at" }
                        }
                    }
                    tbody {
                        @for (function, seconds, line) in profile.functions().into_iter().take(ROWS) {
                            tr {
                                td { (function) }
                                td.number { (duration((seconds * 1e3) as u64)) }
                                td.number { (format!("{:.0} %", 100.0 * seconds / total)) }
                                td { (line) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_all_tasks_add_up_and_names_stay_text() {
        let mut all = Profile::default();
        let notes = [
            r#"{"times": [["<f>", "a.py, line 3", 1.0], ["reading", "", 1.5], ["<f>", "", 3.0]]}"#,
            r#"{"times": [["<f>", "a.py, line 4", 2.0]]}"#,
            r#"{"log": {}}"#,
            "",
        ];
        notes.iter().for_each(|data| all.add(&api::LogLine { data: data.to_string(), ..Default::default() }));
        assert_eq!(all.functions(), [("<f>", 6.0, "a.py, line 4"), ("reading", 1.5, "")]);
        assert!(profile(&all).0.contains("<td>&lt;f&gt;</td>"));
    }
}
