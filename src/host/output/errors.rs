//! Re-exports the error type of commands, which holds a code, a message, a hint and the exit status.

pub use postroad_api::Failure;
