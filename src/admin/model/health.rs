//! The model for the Health page: which probers reach which servers, the verdicts, and past incidents.
//!
//! - [`matrix`]: arranges servers and probers so that patterns are easy to spot
//! - [`past`]: the history that lets the page show an earlier point in time

pub mod matrix;
pub mod past;
#[cfg(test)]
pub(crate) mod samples;

pub use postroad_api::page::health::Mesh;
