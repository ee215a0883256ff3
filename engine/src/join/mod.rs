//! Finds the matching rows of a join. Rows stay in their [blocks](crate::order::Block), and keys are bytes.
//!
//! If one side is small, each task looks up the keys of the other in a [`Table`]. Otherwise a [`Shuffle`] divides both
//! sides by the hashes of their keys, and a [`Merge`] sorts and pairs the rows of each part.

mod merge;
mod shuffle;
mod table;
#[cfg(test)]
mod tests;

pub use merge::{Merge, Pairs};
pub use shuffle::Shuffle;
pub use table::{Table, TableBuilder};

/// The numbers of the sides.
pub const LEFT: usize = 0;
pub const RIGHT: usize = 1;

/// The key of a row that matches no other. Any other key must begin with a byte above zero, and must not be the
/// start of another key.
pub const NO_KEY: &[u8] = &[];

/// Which rows a join gives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum How {
    /// Each pair of matching rows.
    #[default]
    Inner,
    /// Also the rows of the left, the right, or both sides that have no match.
    Left,
    Right,
    Full,
    /// Each left row that has a match, once and without a partner.
    Semi,
    /// Each left row that has none.
    Anti,
}

impl How {
    /// Whether the result has the rows of this side that have no match.
    pub fn keeps_unmatched(self, side: usize) -> bool {
        match self {
            Self::Inner | Self::Semi => false,
            Self::Left | Self::Anti => side == LEFT,
            Self::Right => side == RIGHT,
            Self::Full => true,
        }
    }

    /// Whether the right side only decides which left rows remain.
    pub fn only_filters(self) -> bool {
        matches!(self, Self::Semi | Self::Anti)
    }
}
