//! Reads a project from its Compose files by running the Compose tool.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use postroad_actors::ports::original::{Description, Origin};
use postroad_core::collect::Collect;
use serde_json::{Value, json};

use super::{
    messages, omitted,
    origin::{self, PROFILES},
    project, round_trip,
    tool::{INSTALL, Tool, ToolError, option},
};
use crate::workload::docker::{
    definition::contents::{Contents, Object, Project, members},
    inspect::text,
    obstacles::{COMPOSE_INVALID, COMPOSE_MISSING, COMPOSE_WARNING, Findings as _, lines::Lines},
};

/// The files and settings that define a project.
pub(super) struct Source<'a> {
    pub(super) tool: &'a Tool,
    pub(super) files: Vec<PathBuf>,
    /// Set for a running project, to its name and directory. The environment that the project was started in is
    /// unknown, so its files are read without this process's variables.
    pub(super) running: Option<(&'a str, PathBuf)>,
}

impl Tool {
    /// Describes the project in these files, as `docker compose` would read them in this process's environment. Also
    /// returns the services whose images are built. The engine is not contacted. A missing tool or an invalid file is
    /// reported as an obstacle.
    ///
    /// `before` lists the files and profiles of the workload's current version, and is the default for a new workload.
    /// Those profiles stay enabled unless the environment specifies other profiles.
    #[doc(hidden)]
    pub async fn read_project(&self, files: &[PathBuf], before: &Origin) -> (Description, BTreeSet<String>) {
        let source = Source { tool: self, files: files.to_vec(), running: None };
        let mut found = Description { is_project: true, ..Description::default() };
        let lines = Lines::read(files);
        let Some((model, origin)) = source.model_after(&mut found, before).await else {
            return (found, BTreeSet::new());
        };
        source.warn_of_omitted_files(&mut found).await;
        let built = members(&model["services"]).filter(|(_, service)| !service["build"].is_null());
        let built = built.map(|(name, _)| name.clone()).collect_set();
        text(&model["name"]).clone_into(&mut found.name);
        let found = match source.project(&mut found, &model, &lines).await {
            Some(project) => {
                let first = if before.project.is_empty() { &found.name } else { &before.project };
                let container_names = project.origin.container_names.clone();
                let origin = Origin {
                    project: first.clone(),
                    container_names,
                    follows_start_first: true,
                    variables: None,
                    inherits_variables: false,
                    ..origin
                };
                let mut project = Project { origin, ..project };
                origin::keep_network_names(&mut project, &found.name);
                found.define(&Contents::Project(project))
            }
            None => found,
        };
        (found, built)
    }

    /// Returns each service's config hash for a model whose `env_file`s are already resolved. Compose 2 labels a
    /// container with the hash of the resolved model, but `config --hash` hashes the files without resolving them, so
    /// the two hashes can differ.
    pub(super) async fn resolved_hashes(&self, options: &[&str], model: &Value) -> Option<BTreeMap<String, String>> {
        let hash_arguments = ["--project-directory=/", "--env-file=/dev/null", "--file=-", "config", "--hash", "*"];
        let arguments: Vec<OsString> = options.iter().chain(&hash_arguments).map(OsString::from).collect();
        let input = round_trip::with_numbers(model).to_string().replace('$', "$$");
        let result = self.read(&arguments, &input, false).await.ok()?;
        Some(read_hashes(&result.output))
    }
}

fn read_hashes(output: &[u8]) -> BTreeMap<String, String> {
    let lines = String::from_utf8_lossy(output);
    lines.lines().filter_map(|line| line.split_once(' ')).map(|(name, hash)| (name.into(), hash.into())).collect_map()
}

impl Source<'_> {
    /// Returns the project in Compose's canonical form. `options` are passed before the subcommand.
    pub(super) async fn model(&self, found: &mut Description, options: &[&str]) -> Option<Value> {
        let read = self.canonical(self.arguments(&self.files, options), "").await;
        let (mut model, warnings) = read.map_err(|error| self.add_tool_error(found, error)).ok()?;
        round_trip::repair(&mut model);
        let mut unset = Vec::new();
        for warning in &warnings {
            if let Some(name) = messages::unset_variable(warning) {
                unset.push(name);
            } else {
                let hint = "To see the full warning, run: docker compose config";
                found.warn(COMPOSE_WARNING, format!("Compose warning: {warning}"), hint);
            }
        }
        if !unset.is_empty() {
            let hint = "Set them in .env or in the file that --variables names, or write $$ for a dollar sign";
            found.warn(
                COMPOSE_WARNING,
                format!("unset variables default to an empty string: {}", unset.join(", ")),
                hint,
            );
        }
        Some(model)
    }

    /// Returns the model, including the services that stay enabled from an earlier version, along with the new origin.
    async fn model_after(&self, found: &mut Description, before: &Origin) -> Option<(Value, Origin)> {
        let mut model = self.model(found, &[]).await?;
        let mut origin = if env::var_os(PROFILES).is_some() { Origin::default() } else { before.clone() };
        if members(&model["services"]).any(|(_, service)| !service["profiles"].is_null()) {
            // Ask the tool, because it also reads this variable from the project's .env file.
            let requested = self.values(&[PROFILES]).await.map_err(|error| self.add_tool_error(found, error)).ok()?;
            let profiles = text(&requested[PROFILES]).split(',').map(str::trim).filter(|profile| !profile.is_empty());
            origin.profiles.extend(profiles.map(str::to_owned));
        }
        origin.services.retain(|service| model["services"].get(service).is_none());
        // A service in a disabled profile may be invalid, so enable all profiles only if necessary.
        let options: Vec<String> = if origin.services.is_empty() {
            origin.profiles.iter().map(|profile| format!("--profile={profile}")).collect()
        } else {
            vec!["--profile=*".to_owned()]
        };
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        if !options.is_empty() {
            model = self.model(found, &options).await?;
            origin::select(&mut model, &mut origin);
        }
        origin.hashes = self.tool.resolved_hashes(&options, &model).await.unwrap_or_default();
        self.complete(found, &options, &mut model).await?;
        origin.finished.clone_from(&before.finished);
        project::keep_finished(&mut model, &mut origin.finished);
        Some((model, Origin { files: origin::names(&self.files), ..origin }))
    }

    /// Converts a model into a definition that includes the values of its secrets and configs.
    pub(super) async fn project(&self, found: &mut Description, model: &Value, lines: &Lines) -> Option<Project> {
        let variables = self.variables(model).await.map_err(|error| self.add_tool_error(found, error)).ok()?;
        let project = project::read(found, model, lines, &variables);
        self.name_built_images(found, model).await.map_err(|error| self.add_tool_error(found, error)).ok()?;
        if found.obstacles.is_empty() {
            round_trip::check(self.tool, found, &project).await;
        }
        Some(project)
    }

    async fn warn_of_omitted_files(&self, found: &mut Description) {
        // Ask the tool, because it also reads this variable from the project's .env file.
        let variables = self.values(&[omitted::FILE_LIST]).await.unwrap_or_default();
        for file in omitted::find(&self.files, text(&variables[omitted::FILE_LIST])) {
            let file = file.display();
            let message = format!("{file} is ignored, although docker compose up would read it");
            found.warn(COMPOSE_WARNING, message, format!("Unless it is only for development, add --compose {file}"));
        }
    }

    /// Returns the config hash that Compose would put in a label on each service's containers.
    pub(super) async fn hashes(&self, options: &[&str]) -> Result<BTreeMap<String, String>, ToolError> {
        let mut arguments = self.arguments(&self.files, options);
        arguments.extend(["config", "--hash", "*"].map(OsString::from));
        let result = self.tool.read(&arguments, "", false).await?;
        Ok(read_hashes(&result.output))
    }

    /// Resolves the environment variables that supply the values of secrets and configs.
    async fn variables(&self, model: &Value) -> Result<Value, ToolError> {
        let sources = members(&model["secrets"]).chain(members(&model["configs"]));
        let names: Vec<&str> = sources.filter_map(|(_, source)| source["environment"].as_str()).collect();
        self.values(&names).await
    }

    /// Returns the values that the tool sees for these environment variables. A model does not contain those values, so
    /// the tool is asked to resolve a dummy service that references the variables.
    pub(super) async fn values(&self, names: &[&str]) -> Result<Value, ToolError> {
        self.interpolate(names.iter().map(|name| ((*name).to_owned(), Value::Null)).collect()).await
    }

    /// Resolves a mapping as the tool would resolve a service's `environment`.
    pub(super) async fn interpolate(&self, requested: Object) -> Result<Value, ToolError> {
        if requested.is_empty() {
            return Ok(Value::Null);
        }
        let query_model = json!({ "name": "a", "services": { "a": { "image": "a", "environment": requested } } });
        let (mut response, _) = self.canonical(self.query_arguments(), &query_model.to_string()).await?;
        Ok(response.pointer_mut("/services/a/environment").map_or_default(Value::take))
    }

    /// Returns the arguments with which the tool reads a model from its input, in the project's environment.
    pub(super) fn query_arguments(&self) -> Vec<OsString> {
        let mut arguments = self.arguments(&[PathBuf::from("-")], &[]);
        if self.running.is_none() {
            let directory = self.files.first().and_then(|file| file.parent()).unwrap_or(Path::new(""));
            arguments.push(option("--project-directory", &Path::new(".").join(directory)));
        }
        arguments
    }

    pub(super) async fn canonical(
        &self,
        mut arguments: Vec<OsString>,
        input: &str,
    ) -> Result<(Value, Vec<String>), ToolError> {
        arguments.extend(["config", "--format", "json"].map(OsString::from));
        let result = self.tool.read(&arguments, input, self.running.is_none()).await?;
        // The tool escapes each `$` as `$$`, so that its output is valid input.
        let literal = String::from_utf8_lossy(&result.output).replace("$$", "$");
        let model = serde_json::from_str(&literal).ok().filter(Value::is_object);
        Ok((model.ok_or_else(|| ToolError::Failed("its output is not valid JSON".to_owned()))?, result.warnings))
    }

    pub(super) fn arguments(&self, files: &[PathBuf], options: &[&str]) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = options.iter().map(OsString::from).collect();
        if let Some((name, directory)) = &self.running {
            arguments.extend([format!("--project-name={name}").into(), option("--project-directory", directory)]);
        }
        arguments.extend(self.tool.variable_options());
        arguments.extend(files.iter().map(|file| option("--file", file)));
        arguments
    }

    pub(super) fn add_tool_error(&self, found: &mut Description, error: ToolError) {
        match error {
            ToolError::Missing(reason) if self.tool.is_remote => {
                let hint = "Install Docker Compose 2 or later on this machine. Docker itself is needed only for \
                            --build and --push";
                found.add_obstacle(COMPOSE_MISSING, reason, hint);
            }
            ToolError::Missing(reason) => found.add_obstacle(COMPOSE_MISSING, reason, INSTALL),
            ToolError::Failed(reason) | ToolError::TimedOut(reason) => {
                let files: Vec<String> = self.files.iter().map(|file| file.display().to_string()).collect();
                let message = format!("Compose could not read {}: {reason}", files.join(" with "));
                found.add_obstacle(COMPOSE_INVALID, message, "Fix the project so that docker compose config succeeds");
            }
        }
    }
}
