//! What only the benches need: the cost of processes, checks whether the machine was idle, numbers and tables.
//!
//! | what | where |
//! |---|---|
//! | the command line | [`arguments`] |
//! | CPU time and memory of processes | [`cost`] |
//! | steps that are repeated when the host was busy | [`steady`] |
//! | medians and quantiles | [`figures`] |
//! | the table and the JSON of a bench | [`report`] |

pub mod arguments;
pub mod cost;
pub mod figures;
pub mod report;
pub mod steady;
