//! Rejects an update that has lost a variable or an environment file, as in a fresh clone without `.env`.
//!
//! A workload records which variables and files supplied its values. One from release 0.5.0, or in a cluster at format
//! level 5, has no such record. Its stored values are never sent to a command, so the command can only see which
//! settings would change, and whether they depend on something that is missing.

use std::collections::BTreeSet;

use postroad_api::types::comparison::{Difference, KeyChange, VariableSources};
use postroad_cluster::printable::some;
use postroad_host::output::{errors::Failure, shell::quoted};
use serde_json::json;

use super::{
    files::rejection,
    references::{Form, References},
    usage::VariableUsage,
};

/// What a command knows about an update of a project.
pub struct UpdateFacts<'a> {
    /// The record in the workload's current definition.
    pub recorded: Option<&'a VariableSources>,
    /// The stored settings that the update changes or removes.
    pub overwritten: &'a [Difference],
    /// Whether the update builds images.
    pub builds: bool,
    /// The variables and files that the user has allowed to be missing.
    pub allowed: &'a [&'a str],
}

impl VariableUsage {
    /// # Errors
    /// Fails with the names of the variables and files that the update has lost.
    pub fn check_update(&self, update: &UpdateFacts<'_>) -> Result<(), Failure> {
        let mut missing = self.gone(update);
        // If a recorded variable is no longer used, it may have been renamed in the project but not in `.env`.
        let used = self.references(true);
        let is_used = |name: &String| used.iter().any(|reference| reference.name == *name);
        let trusts_defaults = update.recorded.is_some_and(|recorded| recorded.names.iter().all(is_used));
        let mut settings = Vec::new();
        for difference in update.overwritten {
            let mut causes = self.missing_variables_of(difference, trusts_defaults);
            if update.recorded.is_none() {
                causes.extend(self.missing_files_of(difference));
            }
            causes.retain(|name| !update.allowed.contains(&name.as_str()));
            let is_affected = self.missing_variables_of(difference, false).iter().any(|name| missing.contains(name));
            if is_affected || !causes.is_empty() {
                let Difference { service, key, .. } = difference;
                settings.push(if service.is_empty() { key.clone() } else { format!("{key} of {service}") });
            }
            missing.extend(causes);
        }
        if missing.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = missing.iter().map(String::as_str).collect();
        let effect = if settings.is_empty() {
            "this update would lose values that the workload uses".to_owned()
        } else {
            format!("this update would overwrite {}", some(&settings))
        };
        let message = format!("{effect}, because these variables or files are missing: {}", names.join(", "));
        let hint = format!(
            "Provide them as in the last deploy: in {}, the shell or the service's env_file. Only if the workload \
             should run without them, repeat workload set or workload apply with --allow-missing {}",
            self.files.describe(),
            quoted(names.join(","))
        );
        Err(rejection(&message, &hint).details(json!({ "missing": names })))
    }

    /// The recorded variables and files that the project still uses, but that no longer supply a value.
    fn gone(&self, update: &UpdateFacts<'_>) -> BTreeSet<String> {
        let mut gone = BTreeSet::new();
        let Some(recorded) = update.recorded else { return gone };
        for reference in self.references(update.builds) {
            if self.is_missing(&reference) && recorded.names.contains(&reference.name) {
                gone.insert(reference.name);
            }
        }
        for (name, has_content) in self.env_files() {
            if !has_content && recorded.env_files.contains(name) {
                gone.insert(name.clone());
            }
        }
        gone.retain(|name| !update.allowed.contains(&name.as_str()));
        gone
    }

    /// The missing variables that a changed setting depends on. If `trusts_defaults` is set, a default in the project's
    /// files counts as a value.
    fn missing_variables_of(&self, difference: &Difference, trusts_defaults: bool) -> BTreeSet<String> {
        let mut references: References = self.template.of_setting(&difference.service, &difference.key);
        if let Some(name) = self.env_file_variable(difference)
            && let Some(assigned) = self.services.get(&difference.service).and_then(|files| files.assignments.get(name))
        {
            references.extend(assigned.iter().cloned());
        }
        let mut missing = BTreeSet::new();
        for reference in self.with_indirect(references) {
            let may_be_cause = match reference.form {
                Form::Plain => true,
                Form::PassThrough => difference.change == KeyChange::Removed,
                Form::Default | Form::Alternative | Form::UnlessSet => !trusts_defaults,
            };
            if may_be_cause && self.is_missing(&reference) {
                missing.insert(reference.name);
            }
        }
        missing
    }

    /// The missing environment files that may have supplied a changed setting.
    fn missing_files_of(&self, difference: &Difference) -> Vec<String> {
        if self.env_file_variable(difference).is_none() {
            return Vec::new();
        }
        let names = self.services.get(&difference.service).into_iter().flat_map(|files| &files.names);
        names.filter(|(_, has_content)| !**has_content).map(|(name, _)| name.clone()).collect()
    }

    /// The name of the changed environment variable, if only an `env_file` can set it.
    fn env_file_variable<'a>(&self, difference: &'a Difference) -> Option<&'a str> {
        let name = difference.key.strip_prefix("environment.")?;
        (!self.template.sets_variable(&difference.service, name)).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, path::Path};

    use super::{
        super::{
            files::VariableFiles,
            references::{Assignments, add_assignments},
            template::Template,
            usage::ServiceFiles,
        },
        *,
    };

    const ALL: &str = "KEY PASSWORD TOKEN NPM SALT INNER";

    /// A project in which the variables in `set` have values. A name that ends with `=` is set to an empty value.
    fn usage(set: &str, has_file: bool) -> VariableUsage {
        let web = json!({
            "environment": { "KEY": "${KEY:-dev}", "URL": "pg://$PASSWORD@db", "TOKEN": null, "DSN": "$DSN" },
            "build": { "args": ["NPM"] },
            "user": "${NEVER_SET:-shop}",
        });
        let mut files = ServiceFiles { names: [("web.env".to_owned(), has_file)].into(), ..ServiceFiles::default() };
        add_assignments(&mut files.assignments, if has_file { "SALTED=${SALT:-none}\nMODE=live" } else { "" });
        let mut assignments = Assignments::new();
        add_assignments(&mut assignments, "DSN=${INNER:-dev}");
        let set = set.split_whitespace().chain(["DSN"]);
        VariableUsage {
            files: VariableFiles::new(Path::new("/"), &[]),
            template: Template::new(json!({ "services": { "web": web } }), &["web"].into()),
            assignments,
            services: BTreeMap::from([("web".to_owned(), files)]),
            set: set.map(|name| (name.trim_end_matches('=').to_owned(), !name.ends_with('='))).collect(),
        }
    }

    fn without(name: &str) -> VariableUsage {
        match name.strip_suffix('=') {
            Some(emptied) => usage(&ALL.replace(emptied, name), true),
            None if name == "web.env" => usage(ALL, false),
            None => usage(&ALL.replace(name, ""), true),
        }
    }

    /// The names that the error lists. A key that starts with `-` is removed, and any other key is changed.
    fn missing(usage: &VariableUsage, recorded: Option<&VariableSources>, key: &str, builds: bool) -> String {
        let change = if key.starts_with('-') { KeyChange::Removed } else { KeyChange::Changed };
        let overwritten = [Difference { service: "web".into(), key: key.trim_start_matches('-').into(), change }];
        let update = UpdateFacts { recorded, overwritten: &overwritten, builds, allowed: &[] };
        let Err(failure) = usage.check_update(&update) else { return String::new() };
        let names = failure.message.rsplit(": ").next().unwrap();
        let allowed: Vec<&str> = names.split(", ").collect();
        assert!(usage.check_update(&UpdateFacts { allowed: &allowed, ..update }).is_ok(), "{names}");
        names.to_owned()
    }

    #[test]
    fn update_stops_if_a_recorded_variable_or_file_is_gone() {
        let recorded = usage(ALL, true).sources(None, true);
        for (lost, builds, expected) in [
            ("NOTHING", true, ""),
            ("KEY", false, "KEY"),
            ("KEY=", false, "KEY"),
            ("PASSWORD", false, "PASSWORD"),
            ("PASSWORD=", false, ""),
            ("TOKEN", false, "TOKEN"),
            ("SALT", false, "SALT"),
            ("INNER", false, "INNER"),
            ("web.env", false, "web.env"),
            ("NPM", true, "NPM"),
            ("NPM", false, ""),
        ] {
            // The default of `user` has changed too, which is not a reason to stop.
            let key = if lost == "web.env" { "command" } else { "user" };
            assert_eq!(missing(&without(lost), Some(&recorded), key, builds), expected, "{lost} {builds}");
        }
    }

    #[test]
    fn without_a_record_update_stops_only_if_a_fallback_changes_a_setting() {
        for (lost, key, expected) in [
            ("KEY", "environment.KEY", "KEY"),
            ("KEY=", "environment.KEY", "KEY"),
            ("KEY", "environment.URL", ""),
            ("NOTHING", "environment.KEY", ""),
            ("PASSWORD", "environment.URL", "PASSWORD"),
            ("TOKEN", "-environment.TOKEN", "TOKEN"),
            ("SALT", "environment.SALTED", "SALT"),
            ("SALT", "environment.MODE", ""),
            ("INNER", "environment.DSN", "INNER"),
            ("web.env", "-environment.MODE", "web.env"),
            ("web.env", "environment.KEY", ""),
            ("NOTHING", "user", "NEVER_SET"),
        ] {
            assert_eq!(missing(&without(lost), None, key, true), expected, "{lost} {key}");
        }
    }

    #[test]
    fn new_variable_without_a_value_does_not_replace_a_stored_value() {
        let mut recorded = without("PASSWORD").sources(None, true);
        assert_eq!(missing(&without("PASSWORD"), Some(&recorded), "environment.URL", true), "PASSWORD");
        recorded.names.remove("KEY");
        recorded.names.insert("OLD_NAME_OF_KEY".to_owned());
        assert_eq!(missing(&without("KEY"), Some(&recorded), "environment.KEY", true), "KEY");
    }

    #[test]
    fn record_keeps_build_variables_until_the_next_build() {
        let recorded = usage(ALL, true).sources(None, true);
        assert_eq!(Vec::from_iter(&recorded.names), ["DSN", "INNER", "KEY", "NPM", "PASSWORD", "SALT", "TOKEN"]);
        assert_eq!(without("NPM").sources(Some(&recorded), false), recorded);
        assert!(!without("NPM").sources(Some(&recorded), true).names.contains("NPM"));
        assert!(!without("NPM").sources(None, false).names.contains("NPM"));
        assert!(!without("KEY").sources(Some(&recorded), false).names.contains("KEY"));
    }
}
