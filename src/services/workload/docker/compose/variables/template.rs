//! A project's *template*: its merged files before interpolation. It shows which variables each setting depends on.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::references::{self, References, in_text, in_value, pass_through};
use crate::workload::docker::{
    definition::contents::members,
    inspect::{items, text},
    names::RESTART,
};

/// The top-level keys that affect containers.
const SHARED_KEYS: [&str; 4] = ["configs", "networks", "secrets", "volumes"];

pub(super) struct Template {
    /// The output of `config --no-interpolate`, with only the enabled services.
    model: Value,
    /// References that any setting may depend on, because Compose could not tell where they are.
    unplaced: References,
}

impl Template {
    pub(super) fn new(mut model: Value, enabled: &BTreeSet<&str>) -> Self {
        if let Some(Value::Object(services)) = model.get_mut("services") {
            services.retain(|name, _| enabled.contains(name.as_str()));
        }
        Self { model, unplaced: References::new() }
    }

    /// Approximates the template from the text of the project's files and from its interpolated model. Early versions
    /// of Compose 2 cannot print a template that has a variable in place of a number or a boolean. The approximation
    /// errs towards too many dependencies.
    pub(super) fn approximate(files_text: &str, interpolated: &Value, enabled: &BTreeSet<&str>) -> Self {
        let lines: Vec<&str> = files_text.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
        let words = lines.iter().flat_map(|line| line.split([' ', ',', '[', ']', '"', '\'']));
        let looks_like_env_file = |word: &&str| word.contains(".env") && files_text.contains("env_file");
        let env_files: Vec<&str> = words.filter(looks_like_env_file).collect();
        let mut services = serde_json::Map::new();
        for name in enabled {
            let environment = members(&interpolated["services"][*name]["environment"]);
            let passed: Vec<&String> = environment.filter(|(_, value)| value.is_null()).map(|(key, _)| key).collect();
            services.insert((*name).to_owned(), json!({ "environment": passed, "env_file": env_files }));
        }
        Self { model: json!({ "services": services }), unplaced: lines.into_iter().flat_map(in_text).collect() }
    }

    /// The references of everything except builds.
    pub(super) fn of_settings(&self) -> References {
        let mut found = self.unplaced.clone();
        for key in SHARED_KEYS {
            found.extend(in_value(&self.model[key]));
        }
        for (_, service) in members(&self.model["services"]) {
            for (key, value) in members(service) {
                if key != "build" && key != "develop" && !key.starts_with("x-") {
                    found.extend(in_value(value));
                }
            }
            found.extend(variables(&service["environment"]).into_values().flatten());
        }
        found
    }

    /// The references that only matter when images are built.
    pub(super) fn of_builds(&self) -> References {
        let mut found = References::new();
        for (_, service) in members(&self.model["services"]) {
            let build = &service["build"];
            found.extend(in_value(build));
            found.extend(variables(&build["args"]).into_values().flatten());
            for used in items(&build["secrets"]) {
                found.extend(pass_through(text(&self.model["secrets"][source_of(used)]["environment"])));
            }
        }
        found
    }

    /// Whether a service sets this variable in `environment`, which takes precedence over its `env_file`.
    pub(super) fn sets_variable(&self, service: &str, name: &str) -> bool {
        variables(&self.model["services"][service]["environment"]).contains_key(name)
    }

    /// The references of one setting. `service` and `key` are those of a `Difference`.
    pub(super) fn of_setting(&self, service: &str, key: &str) -> References {
        let settings = &self.model["services"][service];
        let (outer, inner) = key.split_once('.').unwrap_or((key, ""));
        let mut found = if service.is_empty() {
            in_value(&self.model[outer])
        } else if let Some(target) = key.strip_prefix("file ") {
            self.of_file(settings, target)
        } else if key.strip_prefix("labels.") == Some(RESTART) {
            &in_value(&settings["restart"]) | &in_value(&settings["deploy"]["restart_policy"])
        } else if outer == "volumes" {
            self.of_mount(settings, inner)
        } else if outer == "environment" && !inner.is_empty() {
            variables(&settings[outer]).remove(inner).unwrap_or_default()
        } else if inner.is_empty() {
            in_value(&settings[outer])
        } else {
            entries(&settings[outer]).remove(inner).map_or_default(|value| in_value(&value))
        };
        found.extend(self.unplaced.iter().cloned());
        found
    }

    /// The references of the secret or config that is mounted at `target`.
    fn of_file(&self, settings: &Value, target: &str) -> References {
        let mut found = References::new();
        for kind in ["secrets", "configs"] {
            for used in items(&settings[kind]) {
                let place = used["target"].as_str().unwrap_or_else(|| source_of(used));
                if target.ends_with(place) || place.contains('$') {
                    found.extend(in_value(used));
                    found.extend(in_value(&self.model[kind][source_of(used)]));
                }
            }
        }
        found
    }

    /// The references of the mount at `target`, or of all mounts if none has that literal target.
    fn of_mount(&self, settings: &Value, target: &str) -> References {
        let all = items(&settings["volumes"]);
        let mounts = all.iter().find(|mount| mount["target"] == target).map_or(all, std::slice::from_ref);
        let mut found = References::new();
        for mount in mounts {
            found.extend(in_value(mount));
            found.extend(in_value(&self.model["volumes"][text(&mount["source"])]));
        }
        found
    }

    /// Lists each `env_file` entry as its service, its uninterpolated path, and whether Compose interpolates its lines.
    pub(super) fn env_files(&self) -> Vec<(&str, &str, bool)> {
        let mut found = Vec::new();
        for (name, service) in members(&self.model["services"]) {
            let listed = &service["env_file"];
            let listed = if listed.is_string() { std::slice::from_ref(listed) } else { items(listed) };
            for entry in listed {
                let path = entry.as_str().unwrap_or_else(|| text(&entry["path"]));
                found.push((name.as_str(), path, entry["format"] != "raw"));
            }
        }
        found
    }
}

/// The name of the secret or config that a service uses, in the short or the long syntax.
fn source_of(used: &Value) -> &str {
    used.as_str().unwrap_or_else(|| text(&used["source"]))
}

/// Reads a mapping, which Compose files can also write as a list of `KEY=VALUE`.
fn entries(mapping: &Value) -> BTreeMap<String, Value> {
    let mut found: BTreeMap<_, _> = members(mapping).map(|(key, value)| (key.clone(), value.clone())).collect();
    for item in items(mapping).iter().map(text) {
        match item.split_once('=') {
            Some((key, value)) => found.insert(key.to_owned(), value.into()),
            None => found.insert(item.to_owned(), Value::Null),
        };
    }
    found
}

/// Reads `environment` or build `args`, where a key without a value takes the variable of the same name.
fn variables(mapping: &Value) -> references::Assignments {
    let mut found = references::Assignments::new();
    for (key, value) in entries(mapping) {
        let references = if value.is_null() { pass_through(&key).into_iter().collect() } else { in_value(&value) };
        found.insert(key, references);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(references: &References) -> String {
        references.iter().map(|reference| reference.name.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_setting_depends_only_on_its_own_variables() {
        let model = json!({
            "services": {
                "web": {
                    "image": "web:${TAG:-1}", "restart": "${RESTART:-no}", "user": "shop",
                    "environment": ["KEY=${KEY:-dev}", "TOKEN", "MODE=live"],
                    "labels": { "host": "$HOST", "tier": "front" },
                    "deploy": { "replicas": "${COUNT:-1}", "resources": {} },
                    "volumes": [{ "source": "data", "target": "/data" }, { "source": "${LOGS:-./a}", "target": "/log" }],
                    "secrets": ["key", { "source": "other", "target": "tls" }],
                    "build": { "args": { "NPM": null, "ENV": "${STAGE:-dev}" }, "secrets": ["registry"] },
                },
                "debug": { "image": "$DISABLED" },
            },
            "volumes": { "data": { "name": "${VOLUME:-dev}" } },
            "networks": { "default": { "name": "${NETWORK:-dev}" } },
            "secrets": { "key": { "file": "${FILE:-a}" }, "other": { "file": "b" }, "registry": { "environment": "PAT" } },
            "x-unused": "$ANCHOR",
        });
        let template = Template::new(model, &["web"].into());
        assert_eq!(names(&template.of_settings()), "COUNT FILE HOST KEY LOGS NETWORK RESTART TAG TOKEN VOLUME");
        assert_eq!(names(&template.of_builds()), "NPM PAT STAGE");
        assert_eq!(names(&template.of_setting("", "networks.default")), "NETWORK");
        let restart = format!("labels.{RESTART}");
        for (key, expected) in [
            ("image", "TAG"),
            ("user", ""),
            ("environment.KEY", "KEY"),
            ("environment.TOKEN", "TOKEN"),
            ("environment.MODE", ""),
            ("labels.host", "HOST"),
            ("labels.tier", ""),
            (restart.as_str(), "RESTART"),
            ("deploy.replicas", "COUNT"),
            ("deploy.resources", ""),
            ("volumes./data", "VOLUME"),
            ("volumes./log", "LOGS"),
            ("file /run/secrets/key", "FILE"),
            ("file /run/secrets/tls", ""),
        ] {
            assert_eq!(names(&template.of_setting("web", key)), expected, "{key}");
        }
    }

    #[test]
    fn approximation_finds_variables_and_env_files_in_the_text() {
        let text = "services:\n  web:\n    # user: $OLD\n    read_only: ${LOCKED:-false}\n    env_file: ['.env']\n";
        let interpolated = json!({ "services": { "web": { "environment": { "TOKEN": null, "MODE": "live" } } } });
        let template = Template::approximate(text, &interpolated, &["web"].into());
        assert_eq!(names(&template.of_settings()), "LOCKED TOKEN");
        assert_eq!(names(&template.of_setting("web", "read_only")), "LOCKED");
        assert_eq!(template.env_files(), [("web", ".env", true)]);
    }
}
