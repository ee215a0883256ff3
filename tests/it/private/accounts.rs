//! Access that was taken away stays away, after a namesake or a restore.
