//! A job reads only its own files, and a worker cannot pass for a master.
