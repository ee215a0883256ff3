//! Expiry of old objects: at each sweep, the leader deletes expired job histories, logs and session folders from the
//! store.

mod histories;
mod sessions;
