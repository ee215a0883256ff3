//! What can befall an operation, and how the command line names a fault of a sweep.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

/// Something that befalls one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Mishap {
    /// The operation fails without effect. A call of the store keeps failing until its caller has given up.
    Error,
    /// The operation takes effect, but its answer never arrives.
    LostAnswer,
    /// The operation takes longer than leases and timeouts, and then takes effect.
    Delay,
    /// A bit of the operation's data is flipped.
    Damage,
    /// The node dies, and starts again soon.
    Crash,
    /// A worker dies, and does not return before the story has ended.
    Loss,
    /// One worker cannot reach another until the story has ended, although both reach the masters.
    Partition,
    /// A master loses power. Of its writes since the last barrier, only half of the newest survives.
    TornWrite,
    /// All masters lose power, so that the next leader has only what is on its disk.
    Blackout,
    /// The leader is cut off from the other masters, which elect another. A call of the store or a computation waits
    /// meanwhile.
    NewLeader,
    /// The operation waits while the scenario's second user acts.
    Race,
}

impl fmt::Display for Mishap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}

/// A mishap at one operation of a run. As text, it reads `37:crash`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Strike {
    /// The number of the operation, from 0.
    pub operation: usize,
    pub mishap: Mishap,
}

impl fmt::Display for Strike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.operation, self.mishap)
    }
}

impl FromStr for Strike {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            let mishaps: Vec<String> = Mishap::value_variants().iter().map(ToString::to_string).collect();
            format!("expected OPERATION:MISHAP, such as 37:crash; the mishaps are {}", mishaps.join(", "))
        };

        let (operation, mishap) = text.split_once(':').ok_or_else(invalid)?;
        let operation = operation.parse().map_err(|_| invalid())?;
        let ignore_case = false;
        let mishap = Mishap::from_str(mishap, ignore_case).map_err(|_| invalid())?;
        Ok(Self { operation, mishap })
    }
}

/// A numbered operation of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Who does what, such as `w1 puts out/part-00000`.
    pub what: String,
    /// The mishaps that can befall it.
    pub mishaps: Vec<Mishap>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strike_is_read_as_it_is_printed() {
        for &mishap in Mishap::value_variants() {
            let strike = Strike { operation: 37, mishap };
            assert_eq!(strike.to_string().parse(), Ok(strike));
        }

        for text in ["", "37", "37:", ":crash", "-1:crash", "37:flood", "37:crash:1"] {
            assert!(text.parse::<Strike>().unwrap_err().contains("lost-answer"), "{text}");
        }
    }
}
