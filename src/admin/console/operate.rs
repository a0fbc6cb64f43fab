//! The operations that an operator can run from the console. Each operation runs a `postroad` command, so the console
//! does not reimplement any of them.
//!
//! - `catalog`: the operations, each with its command and form fields
//! - `inputs`: derives the form fields from the command-line definitions
//! - `labels`: the label and help text of each field
//! - `form`: the form for one subject, and the command built from its values
//! - `runner`: runs that command as a subprocess, and relays its output and prompts
//! - [`dialogue`]: the protocol between the console and that subprocess

pub(super) mod catalog;
pub mod dialogue;
pub(super) mod form;
pub(super) mod inputs;
mod labels;
pub(super) mod runner;

pub use self::inputs::{describe_commands_by, missing_arguments};

/// The paths of all operations, for the test that each requires authorization.
pub fn operation_paths() -> Vec<String> {
    catalog::OPERATIONS.iter().map(|operation| operation.form_of("").0).collect()
}
