//! The servers of the cluster: who reaches whom, the verdicts, and what was wrong earlier.
//!
//! - [`matrix`]: servers and probers in the order in which people find a pattern
//! - [`past`]: the same page as it was at an earlier moment

pub mod matrix;
pub mod past;
#[cfg(test)]
pub(crate) mod samples;

pub use postroad_api::page::health::Mesh;
