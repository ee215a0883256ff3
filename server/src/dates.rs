//! The current time, and dates as text.
//!
//! Tests can shift the clock.

use std::time::SystemTime;

use jiff::Timestamp;

/// Milliseconds since 1970, by this machine's clock.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    #[cfg(feature = "failpoints")]
    let now_ms = now_ms.saturating_add_signed(super::failpoint::ahead_ms());
    now_ms
}

/// A time in milliseconds since 1970 as a date in UTC. Empty for 0.
pub fn date(ms: u64) -> String {
    if ms == 0 {
        return String::new();
    }
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%F %T").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_in_utc() {
        for (ms, want) in [
            (0, ""),
            (1, "1970-01-01 00:00:00"),
            (951_827_696_000, "2000-02-29 12:34:56"),
            (1_795_651_199_999, "2026-11-25 23:59:59"),
            (4_107_542_400_000, "2100-03-01 00:00:00"),
            (u64::MAX, "9999-12-30 22:00:00"),
        ] {
            assert_eq!(date(ms), want);
        }
    }
}
