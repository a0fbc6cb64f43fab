//! Helpers for the benchmarks: resource usage, detection of a busy machine, statistics and reports.
//!
//! | Purpose | Module |
//! |---|---|
//! | Command-line arguments | [`arguments`] |
//! | CPU time and memory of processes | [`cost`] |
//! | Repeating a step if the host was busy | [`steady`] |
//! | Medians and quantiles | [`figures`] |
//! | Tables and JSON output | [`report`] |

pub mod arguments;
pub mod cost;
pub mod figures;
pub mod report;
pub mod steady;
