//! File formats, checked with Python programs that were written from the documentation.

mod backups;
mod envelopes;
