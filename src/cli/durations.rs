//! Parses and formats durations such as `90s` and `15m`, for the flags and tables of the cluster's commands.

use jiff::fmt::friendly::SpanParser;
use jiff::{SignedDuration, SpanRelativeTo};

fn parse(text: &str) -> Option<SignedDuration> {
    let span = SpanParser::new().parse_span(text).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Parses a duration with a unit into milliseconds: `600ms`, `1.5s`.
pub(crate) fn milliseconds(text: &str) -> Result<u64, String> {
    let ms = parse(text).and_then(|duration| duration.as_millis().try_into().ok());
    ms.ok_or_else(|| format!("'{text}' is not a duration; write it like 600ms or 2s"))
}

/// Parses a duration into whole seconds: `90s`, `15m`, `1h30m`, `30d`. A number without a unit is in seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    let with_unit = || {
        let whole_seconds = parse(text).filter(|duration| duration.subsec_nanos() == 0)?;
        u64::try_from(whole_seconds.as_secs()).ok()
    };
    let seconds = text.parse().ok().or_else(with_unit).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| format!("'{text}' is not a duration; write it like 90s, 15m, 12h or 30d"))
}

/// Formats milliseconds in the largest unit that divides them. [`seconds`] parses the result, if it is in whole
/// seconds.
pub(crate) fn format_ms(ms: u64) -> String {
    let units = [(24 * 60 * 60 * 1000, "d"), (60 * 60 * 1000, "h"), (60 * 1000, "m"), (1000, "s")];
    for (unit, name) in units {
        if ms > 0 && ms.is_multiple_of(unit) {
            return format!("{}{name}", ms / unit);
        }
    }
    format!("{ms}ms")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for text in ["1s", "90s", "15m", "36h", "30d"] {
            assert_eq!(format_ms(seconds(text).unwrap() * 1000), text);
        }
        assert_eq!((format_ms(0), format_ms(1500), format_ms(120_000)), ("0ms".into(), "1500ms".into(), "2m".into()));
    }

    #[test]
    fn durations_with_units_are_parsed() {
        for (text, want) in [("1", 1), ("90s", 90), ("15m", 900), ("1h30m", 5400), ("30d", 2_592_000)] {
            assert_eq!(seconds(text), Ok(want), "{text}");
        }
        for not in ["", "0", "0d", "d", "-1s", "1500ms", "1mo", "1M", "18446744073709551615d", "99999999999999999999s"]
        {
            assert!(seconds(not).is_err(), "{not}");
        }
    }
}
