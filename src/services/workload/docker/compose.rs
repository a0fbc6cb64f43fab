//! Support for Compose projects. Postroad never parses a project's files itself. The Compose tool converts them into a
//! *model*, which is the canonical JSON form that `docker compose config` prints. The tool also creates a replica's
//! containers from such a model.
//!
//! - `tool`: finds and runs the Compose tool
//! - `messages`: redacts the tool's errors and warnings
//! - `files`: reads a project from its files
//! - `implicit`: asks the tool about the defaults that a model leaves out
//! - `omitted`: finds files that plain `docker compose` would also read
//! - `variables`: where a project's variables come from, and whether an update has lost any
//! - `round_trip`: makes the tool's output valid as its input
//! - `project`: converts the tool's output into a definition
//! - `origin`: the files and profiles that a project was built from
//! - `running`: describes a running project
//! - `drift`: compares running containers with the project's files
//! - `shell`: settings that Compose takes from its environment
//! - `replica`: builds the model for one epoch
//! - `start`: starts containers in dependency order
//! - `services`: per-service information for the driver, and models for a subset of the services

mod drift;
mod files;
mod implicit;
mod messages;
mod omitted;
mod origin;
mod project;
pub(super) mod replica;
pub(super) mod round_trip;
pub(super) mod running;
pub(super) mod services;
mod shell;
mod start;
#[cfg(test)]
mod tests;
mod tool;
mod variables;

pub use self::{
    start::start,
    tool::{ENV_FILES, Tool},
    variables::{UpdateFacts, VariableFiles, VariableUsage, record_variable_sources},
};
