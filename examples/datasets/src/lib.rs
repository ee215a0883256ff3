//! Three jobs as typed datasets. Each takes the path of its input, or in the simulator the name.

mod cities;
mod pagerank;
mod word_count;

pub use cities::{City, cities};
pub use pagerank::pagerank;
pub use word_count::word_count;
