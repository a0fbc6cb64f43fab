//! Shared code of the benches: processes and their cost, checks whether the machine was idle, numbers and tables.
//!
//! | what | where |
//! |---|---|
//! | the command line | [`arguments`] |
//! | processes that end with the bench, programs that may be missing | [`process`] |
//! | CPU time and memory of processes | [`cost`] |
//! | steps that are repeated when the host was busy | [`steady`] |
//! | medians and quantiles | [`figures`] |
//! | the table and the JSON of a bench | [`report`] |

pub(crate) mod arguments;
pub(crate) mod cost;
pub(crate) mod figures;
pub(crate) mod process;
pub(crate) mod report;
pub(crate) mod steady;
