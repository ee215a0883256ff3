//! The form for new jobs submits what it shows, once.
