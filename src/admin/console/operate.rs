//! What an operator does in the console. Each operation is a command of this program, so the console has no second
//! implementation of any of them.
//!
//! - `catalog`: the operations, each with its command and the arguments that its form has
//! - `inputs`: what the command line says about those arguments
//! - `form`: a form for one subject, and the command that its values stand for
//! - `runner`: runs that command as a process, and passes its lines and questions on
//! - [`dialogue`]: what such a process and the console say to each other

pub(super) mod catalog;
pub mod dialogue;
pub(super) mod form;
pub(super) mod inputs;
pub(super) mod runner;

pub use self::inputs::{describe_commands_by, missing_arguments};

/// The paths of all operations, for the test that each needs its right.
pub fn operation_paths() -> Vec<String> {
    catalog::OPERATIONS.iter().map(|operation| operation.form_of("").0).collect()
}
