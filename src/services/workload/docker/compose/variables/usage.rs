//! Finds out which variables and environment files a project uses, and which of them supply a value.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use postroad_actors::ports::original::Description;
use postroad_api::types::comparison::VariableSources;
use postroad_host::{input::read_text, output::errors::Failure};
use serde_json::Value;

use super::{
    super::{
        files::Source,
        tool::{ENV_FILES, Tool, ToolError},
    },
    files::{DEFAULT_FILE, VariableFiles, rejection, resolved},
    references::{Assignments, Form, Reference, References, add_assignments},
    template::Template,
};
use crate::workload::docker::{
    definition::contents::{Object, PLAIN_BYTES_MAX},
    inspect::text,
};

/// The variables and environment files of a project's enabled services.
pub struct VariableUsage {
    pub(super) files: VariableFiles,
    pub(super) template: Template,
    /// The lines of the variables files.
    pub(super) assignments: Assignments,
    /// The `env_file` entries of each service.
    pub(super) services: BTreeMap<String, ServiceFiles>,
    /// The variables that are set, and whether each has a value that is not empty.
    pub(super) set: BTreeMap<String, bool>,
}

#[derive(Default)]
pub(super) struct ServiceFiles {
    /// The stored name of each file, and whether the file exists and is not empty.
    pub(super) names: BTreeMap<String, bool>,
    pub(super) assignments: Assignments,
}

impl Tool {
    /// Inspects the variables of the project that [`Tool::read_project`] has described.
    ///
    /// # Errors
    /// Fails if Compose cannot read the project.
    pub async fn variable_usage(
        &self,
        compose_files: &[PathBuf],
        files: &VariableFiles,
        description: &Description,
    ) -> Result<VariableUsage, Failure> {
        let source = Source { tool: self, files: compose_files.to_vec(), running: None };
        source.variable_usage(files, description).await.map_err(
            |(ToolError::Missing(reason) | ToolError::Failed(reason) | ToolError::TimedOut(reason))| {
                let message = format!("Compose could not read the project's variables: {reason}");
                rejection(&message, "Fix the project so that docker compose config succeeds")
            },
        )
    }
}

impl Source<'_> {
    pub(in super::super) async fn variable_usage(
        &self,
        files: &VariableFiles,
        description: &Description,
    ) -> Result<VariableUsage, ToolError> {
        let enabled: BTreeSet<&str> = description.images.keys().map(String::as_str).collect();
        let files_text = self.files.iter().map(|file| content(file)).collect::<Vec<_>>().join("\n");
        let template = match self.uninterpolated().await {
            Ok(model) => Template::new(model, &enabled),
            Err(ToolError::Failed(_)) => Template::approximate(&files_text, &self.full_model().await?, &enabled),
            Err(error) => return Err(error),
        };
        let mut assignments = Assignments::new();
        for path in files.read_paths() {
            add_assignments(&mut assignments, &content(&path));
        }
        let services = self.service_files(&template, files).await?;
        let mut usage = VariableUsage { files: files.clone(), template, assignments, services, set: BTreeMap::new() };
        let references = usage.references(true);
        let names: BTreeSet<&str> = references.iter().map(|reference| reference.name.as_str()).collect();
        let values = self.values(&Vec::from_iter(names.iter().copied())).await?;
        for name in names {
            if let Some(value) = values[name].as_str() {
                usage.set.insert(name.to_owned(), !value.is_empty());
            }
        }
        if files_text.contains("include") {
            for name in self.set_by_included_projects(&usage, &references).await? {
                usage.set.insert(name, true);
            }
        }
        Ok(usage)
    }

    async fn uninterpolated(&self) -> Result<Value, ToolError> {
        let mut arguments = self.arguments(&self.files, &["--profile=*"]);
        let command = ["config", "--no-interpolate", "--no-normalize", "--no-path-resolution", "--format=json"];
        arguments.extend(command.map(OsString::from));
        let result = self.tool.read(&arguments, "", self.running.is_none()).await?;
        let model = serde_json::from_slice(&result.output).ok().filter(Value::is_object);
        model.ok_or_else(|| ToolError::Failed("its output is not valid JSON".to_owned()))
    }

    /// The interpolated model. It includes the services of all profiles, unless one of those is invalid.
    async fn full_model(&self) -> Result<Value, ToolError> {
        match self.canonical(self.arguments(&self.files, &["--profile=*"]), "").await {
            Ok((model, _)) => Ok(model),
            Err(_) => Ok(self.canonical(self.arguments(&self.files, &[]), "").await?.0),
        }
    }

    async fn service_files(
        &self,
        template: &Template,
        files: &VariableFiles,
    ) -> Result<BTreeMap<String, ServiceFiles>, ToolError> {
        let entries = template.env_files();
        let mut dynamic = Object::new();
        for (index, (_, path, _)) in entries.iter().enumerate() {
            if path.contains('$') {
                dynamic.insert(format!("PATH_{index}"), Value::from(*path));
            }
        }
        let paths = self.interpolate(dynamic).await?;
        let mut services: BTreeMap<String, ServiceFiles> = BTreeMap::new();
        for (index, (service, path, is_interpolated)) in entries.into_iter().enumerate() {
            let path = if path.contains('$') { text(&paths[format!("PATH_{index}")]) } else { path };
            let path = files.directory().join(path);
            let service = services.entry(service.to_owned()).or_default();
            let has_content = fs::metadata(&path).is_ok_and(|about| !about.is_file() || about.len() > 0);
            service.names.insert(files.name_of(&path), has_content);
            let lines = content(&path);
            add_assignments(&mut service.assignments, &if is_interpolated { lines } else { lines.replace('$', "") });
        }
        Ok(services)
    }

    /// Finds the variables that only the `.env` file of an included project sets. Compose does not list them, but the
    /// model changes if one of them is overridden with an empty value.
    async fn set_by_included_projects(
        &self,
        usage: &VariableUsage,
        references: &References,
    ) -> Result<Vec<String>, ToolError> {
        let mut unset: BTreeSet<&String> = references.iter().map(|reference| &reference.name).collect();
        unset.retain(|name| !usage.set.contains_key(*name));
        // For these forms, an empty value changes the model even if nothing sets the variable.
        for reference in references.iter().filter(|found| matches!(found.form, Form::UnlessSet | Form::PassThrough)) {
            unset.remove(&reference.name);
        }
        if unset.is_empty() {
            return Ok(Vec::new());
        }
        let model = self.full_model().await?;
        let mut found = Vec::new();
        let mut groups: Vec<Vec<String>> = vec![unset.into_iter().cloned().collect()];
        while let Some(mut group) = groups.pop() {
            let tool = self.tool.with_empty_variables(group.clone());
            let source = Source { tool: &tool, files: self.files.clone(), running: self.running.clone() };
            match source.full_model().await {
                Ok(other) if other == model => {}
                Ok(_) | Err(ToolError::Failed(_)) if group.len() == 1 => found.append(&mut group),
                Ok(_) | Err(ToolError::Failed(_)) => {
                    groups.push(group.split_off(group.len() / 2));
                    groups.push(group);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }
}

/// The text of a regular file. Compose has already reported a file that it needs and cannot read.
fn content(path: &Path) -> String {
    if path.is_file() { read_text(path, PLAIN_BYTES_MAX as u64).unwrap_or_default() } else { String::new() }
}

impl VariableUsage {
    /// Returns what the workload should record. An update that builds nothing keeps the images, so it also keeps the
    /// `recorded` variables of the builds.
    pub fn sources(&self, recorded: Option<&VariableSources>, builds: bool) -> VariableSources {
        let all = self.references(true);
        let applied = self.references(builds);
        let mut names: BTreeSet<String> = all.iter().map(|reference| reference.name.clone()).collect();
        for reference in all.iter().filter(|reference| self.is_missing(reference)) {
            let was_recorded = recorded.is_some_and(|recorded| recorded.names.contains(&reference.name));
            if applied.contains(reference) || !was_recorded {
                names.remove(&reference.name);
            }
        }
        let env_files = self.env_files().filter(|(_, has_content)| *has_content).map(|(name, _)| name.clone());
        VariableSources { files: self.files.names().to_vec(), names, env_files: env_files.collect() }
    }

    /// Rejects a project in which a service reads `.env` although the workload has other variables files. Compose does
    /// not redirect an `env_file`, so the service would get the values of another environment.
    ///
    /// # Errors
    /// Fails with the line to write instead.
    pub fn check_env_files(&self) -> Result<(), Failure> {
        let own: Vec<PathBuf> = self.files.read_paths().iter().map(|path| resolved(path)).collect();
        let default = resolved(&self.files.directory().join(DEFAULT_FILE));
        for (service, listed) in &self.services {
            let read = listed.names.iter().filter(|(_, has_content)| **has_content);
            let read: Vec<PathBuf> = read.map(|(name, _)| resolved(&self.files.directory().join(name))).collect();
            // `.env` may be the first of several layers, as long as the service also reads the others.
            if !read.contains(&default) || own.contains(&default) && own.iter().all(|path| read.contains(path)) {
                continue;
            }
            let message = format!(
                "the service {service} reads {DEFAULT_FILE} through env_file, but the workload's variables come from {}",
                self.files.describe()
            );
            let hint = if own.len() == 1 {
                format!(
                    "In the env_file of {service}, replace {DEFAULT_FILE} with: \"${{{ENV_FILES}:-{DEFAULT_FILE}}}\""
                )
            } else {
                format!("Make the env_file of {service} list exactly those files, or combine them into one file")
            };
            return Err(rejection(&message, &hint));
        }
        Ok(())
    }

    pub(super) fn env_files(&self) -> impl Iterator<Item = (&String, bool)> {
        self.services.values().flat_map(|service| &service.names).map(|(name, has_content)| (name, *has_content))
    }

    /// All references of the project, with or without those of its builds.
    pub(super) fn references(&self, builds: bool) -> References {
        let mut found = self.template.of_settings();
        if builds {
            found.extend(self.template.of_builds());
        }
        for (service, files) in &self.services {
            for (name, references) in &files.assignments {
                if !self.template.sets_variable(service, name) {
                    found.extend(references.iter().cloned());
                }
            }
        }
        self.with_indirect(found)
    }

    /// Adds the variables that the referenced lines of the variables files depend on.
    pub(super) fn with_indirect(&self, mut references: References) -> References {
        let indirect = references.iter().filter_map(|reference| self.assignments.get(&reference.name));
        let indirect: References = indirect.flatten().cloned().collect();
        references.extend(indirect);
        // Postroad sets this variable itself.
        references.retain(|reference| reference.name != ENV_FILES);
        references
    }

    /// Whether a reference gets no value from its variable. An empty value is deliberate, unless it selects a default:
    /// CI systems set a secret that they do not have to an empty value.
    pub(super) fn is_missing(&self, reference: &Reference) -> bool {
        self.set.get(&reference.name).is_none_or(|has_value| !has_value && reference.form == Form::Default)
    }
}
