//! Has the Compose tool read a project's files.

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
    origin::{self, PROFILES},
    project,
    tool::{INSTALL, Tool, ToolError, option},
};
use crate::workload::docker::{
    definition::contents::{Contents, Object, Project, members},
    inspect::text,
    obstacles::{COMPOSE_INVALID, COMPOSE_MISSING, COMPOSE_WARNING, Findings as _, lines::Lines},
};

/// Where a project is defined.
pub(super) struct Source<'a> {
    pub(super) tool: &'a Tool,
    pub(super) files: Vec<PathBuf>,
    /// The name and the directory of a project that runs. Its shell is gone, so its files see no variable of ours.
    pub(super) running: Option<(&'a str, PathBuf)>,
    pub(super) env_files: Vec<PathBuf>,
}

impl Tool {
    /// Describes the project of these files, as `docker compose` would read them in this process's shell, and names the
    /// services whose images it builds. No engine is asked. A missing tool and a wrong file are obstacles.
    ///
    /// `before` is what the workload was made from, or the default for a new one. Its profiles stay on, unless the
    /// shell names others.
    #[doc(hidden)]
    pub async fn read_project(&self, files: &[PathBuf], before: &Origin) -> (Description, BTreeSet<String>) {
        let source = Source { tool: self, files: files.to_vec(), running: None, env_files: Vec::new() };
        let mut found = Description { is_project: true, ..Description::default() };
        let lines = Lines::read(files);
        let Some((model, origin)) = source.model_after(&mut found, before).await else {
            return (found, BTreeSet::new());
        };
        let built = members(&model["services"]).filter(|(_, service)| !service["build"].is_null());
        let built = built.map(|(name, _)| name.clone()).collect_set();
        text(&model["name"]).clone_into(&mut found.name);
        let found = match source.project(&mut found, &model, &lines).await {
            Some(project) => {
                let first = if before.project.is_empty() { &found.name } else { &before.project };
                let container_names = project.origin.container_names.clone();
                let origin = Origin { project: first.clone(), container_names, follows_start_first: true, ..origin };
                let mut project = Project { origin, ..project };
                origin::keep_network_names(&mut project, &found.name);
                found.define(&Contents::Project(project))
            }
            None => found,
        };
        (found, built)
    }

    /// The hashes of a model whose `env_file`s are resolved. Compose 2 hashes that when it creates a container, but the
    /// unresolved one when it is asked.
    pub(super) async fn resolved_hashes(&self, options: &[&str], model: &Value) -> Option<BTreeMap<String, String>> {
        let asking = ["--project-directory=/", "--env-file=/dev/null", "--file=-", "config", "--hash", "*"];
        let words: Vec<OsString> = options.iter().chain(&asking).map(OsString::from).collect();
        let said = self.read(&words, &model.to_string().replace('$', "$$"), false).await.ok()?;
        Some(read_hashes(&said.output))
    }
}

fn read_hashes(output: &[u8]) -> BTreeMap<String, String> {
    let lines = String::from_utf8_lossy(output);
    lines.lines().filter_map(|line| line.split_once(' ')).map(|(name, hash)| (name.into(), hash.into())).collect_map()
}

impl Source<'_> {
    /// The project in Compose's canonical form. `options` go before the tool's command.
    pub(super) async fn model(&self, found: &mut Description, options: &[&str]) -> Option<Value> {
        let read = self.canonical(self.words(&self.files, options), "").await;
        let (model, warnings) = read.map_err(|error| self.refuse(found, error)).ok()?;
        for warning in warnings {
            let hint = if warning.contains("variable is not set") {
                "Set the variable in the project's .env file, or write $$ for a dollar sign"
            } else {
                "See it in full with: docker compose config"
            };
            found.warn(COMPOSE_WARNING, format!("the Compose tool warns: {warning}"), hint);
        }
        Some(model)
    }

    /// The project with the services that stay on from an earlier version, and what it is made from now.
    async fn model_after(&self, found: &mut Description, before: &Origin) -> Option<(Value, Origin)> {
        let mut model = self.model(found, &[]).await?;
        let mut origin = if env::var_os(PROFILES).is_some() { Origin::default() } else { before.clone() };
        if members(&model["services"]).any(|(_, service)| !service["profiles"].is_null()) {
            // The tool also takes this variable from the project's .env file.
            let asked = self.values(&[PROFILES]).await.map_err(|error| self.refuse(found, error)).ok()?;
            let profiles = text(&asked[PROFILES]).split(',').map(str::trim).filter(|profile| !profile.is_empty());
            origin.profiles.extend(profiles.map(str::to_owned));
        }
        origin.services.retain(|service| model["services"].get(service).is_none());
        // A service of a profile that is off may be unreadable, so all are read only if they have to be.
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

    /// The definition of a model, with the values of its secrets and configs.
    pub(super) async fn project(&self, found: &mut Description, model: &Value, lines: &Lines) -> Option<Project> {
        let variables = self.variables(model).await.map_err(|error| self.refuse(found, error)).ok()?;
        Some(project::read(found, model, lines, &variables))
    }

    /// The hash that Compose would give each service's containers as a label.
    pub(super) async fn hashes(&self, options: &[&str]) -> Result<BTreeMap<String, String>, ToolError> {
        let mut words = self.words(&self.files, options);
        words.extend(["config", "--hash", "*"].map(OsString::from));
        let said = self.tool.read(&words, "", false).await?;
        Ok(read_hashes(&said.output))
    }

    /// The variables from which secrets and configs take their values.
    async fn variables(&self, model: &Value) -> Result<Value, ToolError> {
        let sources = members(&model["secrets"]).chain(members(&model["configs"]));
        let names: Vec<&str> = sources.filter_map(|(_, source)| source["environment"].as_str()).collect();
        self.values(&names).await
    }

    /// The values of variables. A model does not have them, so the tool is given a service that asks for them.
    async fn values(&self, names: &[&str]) -> Result<Value, ToolError> {
        let wanted: Object = names.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
        if wanted.is_empty() {
            return Ok(Value::Null);
        }
        let asking = json!({ "name": "a", "services": { "a": { "image": "a", "environment": wanted } } });
        let mut words = self.words(&[PathBuf::from("-")], &[]);
        if self.running.is_none() {
            let directory = self.files.first().and_then(|file| file.parent()).unwrap_or(Path::new(""));
            words.push(option("--project-directory", &Path::new(".").join(directory)));
        }
        let (mut answer, _) = self.canonical(words, &asking.to_string()).await?;
        Ok(answer.pointer_mut("/services/a/environment").map(Value::take).unwrap_or_default())
    }

    async fn canonical(&self, mut words: Vec<OsString>, input: &str) -> Result<(Value, Vec<String>), ToolError> {
        words.extend(["config", "--format", "json"].map(OsString::from));
        let said = self.tool.read(&words, input, self.running.is_none()).await?;
        // The tool doubles every dollar sign, so that it could read its own output.
        let literal = String::from_utf8_lossy(&said.output).replace("$$", "$");
        let model = serde_json::from_str(&literal).ok().filter(Value::is_object);
        Ok((model.ok_or_else(|| ToolError::Failed("its answer is not JSON".to_owned()))?, said.warnings))
    }

    fn words(&self, files: &[PathBuf], options: &[&str]) -> Vec<OsString> {
        let mut words: Vec<OsString> = options.iter().map(OsString::from).collect();
        if let Some((name, directory)) = &self.running {
            words.extend([format!("--project-name={name}").into(), option("--project-directory", directory)]);
        }
        words.extend(self.env_files.iter().map(|file| option("--env-file", file)));
        words.extend(files.iter().map(|file| option("--file", file)));
        words
    }

    fn refuse(&self, found: &mut Description, error: ToolError) {
        match error {
            ToolError::Missing(why) if self.tool.is_afar => {
                let hint =
                    "Install Docker Compose 2 or later here. Docker itself is needed only for --build and --push";
                found.refuse(COMPOSE_MISSING, why, hint);
            }
            ToolError::Missing(why) => found.refuse(COMPOSE_MISSING, why, INSTALL),
            ToolError::Failed(why) | ToolError::TimedOut(why) => {
                let files: Vec<String> = self.files.iter().map(|file| file.display().to_string()).collect();
                let message = format!("the Compose tool cannot read {}: {why}", files.join(" with "));
                found.refuse(COMPOSE_INVALID, message, "Correct the project until docker compose config can read it");
            }
        }
    }
}
