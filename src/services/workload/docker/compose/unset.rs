//! Rejects an update that overwrites settings only because their variables are not set, as in a checkout without the
//! project's `.env` file.
//!
//! The stored values are never sent to a command, so it only knows which keys change. To find out which keys depend on
//! an unset variable, the project is read a second time with a placeholder in each of those variables.

use std::{collections::BTreeSet, path::PathBuf};

use postroad_api::types::comparison::{Difference, KeyChange};
use postroad_cluster::printable::{printable, some};
use postroad_core::collect::Collect as _;
use postroad_host::output::errors::Failure;
use serde_json::Value;

use super::{
    files::Source,
    messages,
    tool::{Tool, ToolError},
};
use crate::workload::docker::obstacles::COMPOSE_INVALID;

impl Tool {
    /// Fails if an unset variable causes one of the `differences` between a workload and the project in these files.
    #[doc(hidden)]
    pub async fn check_unset_variables(&self, files: &[PathBuf], differences: &[Difference]) -> Result<(), Failure> {
        if !differences.iter().any(overwrites_setting) {
            return Ok(());
        }
        // A service in a disabled profile may be invalid.
        let mut options: &[&str] = &["--profile=*"];
        let mut result = read_model(self, files, options).await;
        if result.is_err() {
            options = &[];
            result = read_model(self, files, options).await;
        }
        let (model, warnings) = result.map_err(
            |(ToolError::Missing(reason) | ToolError::Failed(reason) | ToolError::TimedOut(reason))| {
                Failure::refused(COMPOSE_INVALID, format!("Compose could not read the project: {reason}"))
                    .hint("Fix the project so that docker compose config succeeds")
            },
        )?;
        let unset = warnings.iter().filter_map(|warning| messages::unset_variable(warning)).collect_set();
        if unset.is_empty() {
            return check(differences, &unset, &model, &model, true);
        }
        let tool = self.with_placeholders(unset.iter().map(|name| (*name).to_owned()).collect());
        if let Ok((filled, _)) = read_model(&tool, files, options).await {
            return check(differences, &unset, &model, &filled, true);
        }
        // Compose rejects a placeholder at the start of a path or as an IP address. Fill in the other variables.
        let mut accepted = Vec::new();
        let mut filled = model.clone();
        for name in &unset {
            accepted.push((*name).to_owned());
            if let Ok((read, _)) = read_model(&self.with_placeholders(accepted.clone()), files, options).await {
                filled = read;
            } else {
                accepted.pop();
            }
        }
        check(differences, &unset, &model, &filled, accepted.len() == unset.len())
    }
}

async fn read_model(tool: &Tool, files: &[PathBuf], options: &[&str]) -> Result<(Value, Vec<String>), ToolError> {
    let source = Source { tool, files: files.to_vec(), running: None, env_files: Vec::new() };
    source.canonical(source.arguments(files, options), "").await
}

/// Whether a difference changes or removes a setting of a service that stays.
fn overwrites_setting(Difference { service, key, change }: &Difference) -> bool {
    *change != KeyChange::Added && !service.is_empty() && !key.is_empty()
}

/// Returns the part of a model that a difference refers to.
fn setting<'a>(model: &'a Value, Difference { service, key, .. }: &Difference) -> Option<&'a Value> {
    if key.starts_with("file ") {
        return model.get("configs");
    }
    let service = model["services"].get(service)?;
    match key.split_once('.') {
        Some((key, inner)) => service.get(key)?.get(inner),
        None => service.get(key),
    }
}

/// `filled` is the model with placeholders in the `unset` variables. `is_complete` is false if Compose rejected a
/// placeholder, in which case a published port may depend on that variable.
fn check(
    differences: &[Difference],
    unset: &BTreeSet<&str>,
    model: &Value,
    filled: &Value,
    is_complete: bool,
) -> Result<(), Failure> {
    let mut variables = BTreeSet::new();
    let mut settings = Vec::new();
    for difference in differences.iter().filter(|difference| overwrites_setting(difference)) {
        let value = setting(model, difference);
        // Compose does not warn about a variable that is listed without a value and is not set.
        let passed_through = match value {
            Some(Value::Null) => difference.key.strip_prefix("environment."),
            _ => None,
        };
        let is_uncertain = !is_complete && difference.key == "ports";
        let is_interpolated = is_uncertain || setting(filled, difference) != value;
        if is_interpolated {
            variables.extend(unset.iter().copied());
        }
        if is_interpolated || passed_through.is_some() {
            variables.extend(passed_through);
            settings.push(format!("{} of {}", difference.key, difference.service));
        }
    }
    if settings.is_empty() {
        return Ok(());
    }
    let message = format!(
        "this update would overwrite {} while these variables are not set: {}",
        some(&settings),
        variables.into_iter().collect::<Vec<_>>().join(", ")
    );
    Err(Failure::refused(COMPOSE_INVALID, printable(&message)).hint(
        "Set them in .env or in a file named by COMPOSE_ENV_FILES, or deploy only a new image with --image. If a \
         variable should be empty, set it to an empty value",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn model(password: &str) -> Value {
        let environment = json!({ "URL": format!("pg://shop:{password}@db"), "TOKEN": null, "MODE": "" });
        json!({
            "services": { "web": { "environment": environment, "command": ["serve", password], "user": "shop" } },
            "configs": { "site": { "content": password } },
        })
    }

    #[test]
    fn rejects_only_changes_that_depend_on_an_unset_variable() {
        let unset = BTreeSet::from(["PASSWORD"]);
        let filled = model("1");
        for (key, change, is_complete, expected) in [
            ("environment.URL", KeyChange::Changed, true, Some("PASSWORD")),
            ("command", KeyChange::Changed, true, Some("PASSWORD")),
            ("file /site.conf", KeyChange::Changed, true, Some("PASSWORD")),
            ("environment.TOKEN", KeyChange::Removed, true, Some("TOKEN")),
            ("environment.URL", KeyChange::Added, true, None),
            ("environment.MODE", KeyChange::Changed, true, None),
            ("environment.OLD", KeyChange::Removed, true, None),
            ("user", KeyChange::Changed, true, None),
            ("user", KeyChange::Changed, false, None),
            ("environment.URL", KeyChange::Changed, false, Some("PASSWORD")),
            ("ports", KeyChange::Changed, true, None),
            ("ports", KeyChange::Changed, false, Some("PASSWORD")),
            ("", KeyChange::Removed, false, None),
        ] {
            let difference = Difference { service: "web".to_owned(), key: key.to_owned(), change };
            let message =
                check(&[difference], &unset, &model(""), &filled, is_complete).err().map(|failure| failure.message);
            let variables = message.as_deref().and_then(|message| message.rsplit(": ").next());
            assert_eq!(variables, expected, "{key} {change:?}");
        }
    }
}
