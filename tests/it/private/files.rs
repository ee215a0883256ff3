//! Other accounts of the machine cannot read secrets or users' data.
