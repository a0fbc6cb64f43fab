//! Formats output for commands and console pages: results, errors, tables, progress, times and numbers.
//!
//! - [`result`]: a command's result, as text or JSON
//! - [`errors`]: a command's error and exit status
//! - [`format`]: times, durations, bytes and counts
//! - [`table`]: tables of at most 100 columns
//! - [`shell`]: shell quoting of user input in suggested commands
//! - [`metrics`]: the Prometheus text format
//! - [`media`]: a media balancer's report
//! - [`progress`]: status lines and a progress bar for long operations

pub mod errors;
pub mod format;
pub mod media;
pub mod metrics;
pub mod progress;
pub mod result;
pub mod shell;
pub mod table;
