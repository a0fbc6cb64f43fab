//! The failure of a command: what was tried, what was found, what to do, and the exit status.

pub use postroad_api::Failure;
