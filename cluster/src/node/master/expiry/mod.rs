//! What the leader deletes from the store by age, at each sweep.

mod histories;
mod sessions;
