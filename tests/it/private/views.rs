//! No route or page shows a user's data to a role that lacks the right to it.
