//! Rejects a shell variable that overrides a workload's own variables file. Tools such as direnv load `.env` into the
//! shell, so Compose would give staging the values of production.

use std::{env, path::PathBuf};

use postroad_host::output::errors::Failure;

use super::{
    super::{
        files::Source,
        tool::{Tool, ToolError},
    },
    files::rejection,
    usage::VariableUsage,
};

impl Tool {
    /// # Errors
    /// Fails with the names of the variables whose value in the shell differs from the workload's own files.
    pub async fn check_shell_overrides(&self, compose_files: &[PathBuf], usage: &VariableUsage) -> Result<(), Failure> {
        let mut shared = usage.names_from_own_files();
        shared.retain(|name| env::var_os(name).is_some());
        if shared.is_empty() {
            return Ok(());
        }
        let tool = self.with_hidden_variables(shared.clone());
        let source = Source { tool: &tool, files: compose_files.to_vec(), running: None };
        let mut names: Vec<&str> = shared.iter().map(String::as_str).collect();
        let files = usage.files.describe();
        let values = source.values(&names).await.map_err(
            |(ToolError::Missing(reason) | ToolError::Failed(reason) | ToolError::TimedOut(reason))| {
                let message = format!("Compose could not read {files} without the shell's variables: {reason}");
                rejection(&message, "Remove the variables that the shell provides from that file")
            },
        )?;
        names.retain(|name| env::var(name).ok().as_deref() != values[*name].as_str());
        if names.is_empty() {
            return Ok(());
        }
        let message = format!("the shell overrides the values in {files} of these variables: {}", names.join(", "));
        let hint = format!(
            "To use the file's values, first run: unset {}. If a variable is meant to come from the shell, remove it \
             from {files}",
            names.join(" ")
        );
        Err(rejection(&message, &hint))
    }
}

impl VariableUsage {
    /// The variables that the project uses and that the workload's own files define. There are none if it reads `.env`,
    /// which the shell may override as in Compose. A line such as `TAG=${TAG:-1}` asks for the shell's value.
    fn names_from_own_files(&self) -> Vec<String> {
        let mut names = Vec::new();
        if self.files.names().is_empty() {
            return names;
        }
        let used = self.references(true);
        for (name, references) in &self.assignments {
            let is_used = used.iter().any(|reference| reference.name == *name);
            if is_used && references.iter().all(|reference| reference.name != *name) {
                names.push(name.clone());
            }
        }
        names
    }
}
