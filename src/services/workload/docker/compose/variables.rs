//! Tracks where a project's variables come from, so that an update cannot silently take its settings from somewhere
//! else. Only the names of variables and files are recorded or shown, never values.
//!
//! - `files`: chooses the files that Compose reads instead of `.env`
//! - `references`: finds the variables that a setting or an environment file refers to
//! - `template`: the project before interpolation, and the variables that each setting depends on
//! - `usage`: asks Compose which of those variables have a value
//! - `missing`: rejects an update that has lost a variable or a file
//! - `overrides`: rejects a shell variable that overrides the workload's own file

mod files;
mod missing;
mod overrides;
mod references;
mod template;
mod usage;

use postroad_actors::ports::original::Description;

pub use self::{files::VariableFiles, missing::UpdateFacts, usage::VariableUsage};
use crate::workload::docker::{definition::contents::Contents, obstacles::Findings as _};

/// Copies a description's variable sources into its definition, so that the cluster stores them.
pub fn record_variable_sources(description: &mut Description) {
    let decoded = description.definition.as_ref().map(Contents::decode);
    let Some(Ok(Contents::Project(mut project))) = decoded else { return };
    project.origin.variables.clone_from(&description.variables);
    *description = std::mem::take(description).define(&Contents::Project(project));
}
