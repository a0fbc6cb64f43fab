//! Workload options that pass secrets to replicas as files or environment variables.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::{
    id::Name,
    workload::secret::{SecretTarget, SecretUse},
};
use postroad_core::collect::StableSort as _;

use super::{
    Entry,
    values::{line, name_of},
};
use crate::options::{Argument, Key, KeyKind, Kind, Line, Removal, Rule, Section, SectionValues, Show};

/// The flag that removes a secret, whether it is passed as a file or as a variable.
pub(super) const REMOVAL: &str = "no-secret";

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "secret-file",
        "NAME[=FILE]",
        Kind::List,
        "Pass a secret to each replica as a file, named after the secret unless you specify FILE; can be repeated. \
         Prefix it with SERVICE: to pass it to only one Compose service",
        |spec| spec.secrets.iter().filter_map(file).collect(),
        |spec, text| {
            let (name, target) = as_file(text);
            add(spec, name, target)
        },
    )
    .displace(|spec, text| spec.secrets.retain(|used| !used.target.overlaps(&as_file(text).1)))
    .rules(&[Rule::NeedsRestart])
    .removal(Removal {
        flag: REMOVAL,
        value_name: "NAME",
        help: "Stop passing this secret to the replicas; can be repeated",
        check: |name| name.parse::<Name>().map(drop).map_err(|error| error.to_string()),
        key: name_of,
        remove,
    })
    .clear(|_, text| Some(Argument::new(REMOVAL, name_of(text))))
    .show(Show::Lines(show))
    .key(Key::new(
        "secret_files",
        KeyKind::Section(Section {
            values: SectionValues::Name,
            entries_max: None,
            name: Some(|file| {
                check(&SecretTarget::File(file.to_owned()), "a file name of letters, digits, _, - and .")
            }),
            join: |file, name| format!("{name}={file}"),
        }),
        "#password = \"db-password\"\n",
        "The files in $CREDENTIALS_DIRECTORY, each with the name of the secret that it contains. Use SERVICE:FILE to \
         pass a file to only one service. Quote names that contain a dot or a colon.",
        "this file contains no secret values, which you store with postroad secret set",
    )),
    Entry::new(
        "secret-env",
        "VARIABLE=NAME",
        Kind::List,
        "Pass a secret to each replica as an environment variable; can be repeated. Prefix it with SERVICE: to pass \
         it to only one Compose service",
        |spec| spec.secrets.iter().filter_map(variable).collect(),
        |spec, text| {
            let (variable, name) =
                text.split_once('=').ok_or("expected VARIABLE=NAME, where NAME is the name of a secret")?;
            add(spec, name, SecretTarget::Variable(variable.to_owned()))
        },
    )
    .displace(|spec, text| {
        let target = SecretTarget::Variable(name_of(text).to_owned());
        spec.secrets.retain(|used| !used.target.overlaps(&target));
    })
    .rules(&[Rule::NeedsRestart])
    .clear(|_, text| text.rsplit('=').next().map(|name| Argument::new(REMOVAL, name)))
    .key(Key::new(
        "secret_env",
        KeyKind::Section(Section {
            values: SectionValues::Name,
            entries_max: None,
            name: Some(|name| {
                check(&SecretTarget::Variable(name.to_owned()), "a variable name of letters, digits and _")
            }),
            join: |variable, name| format!("{variable}={name}"),
        }),
        "#PASSWORD = \"db-password\"\n",
        "The environment variables that contain secrets, each with the name of its secret. Use SERVICE:VARIABLE, in \
         quotes, to pass a variable to only one service.",
        "this file contains no secret values, which you store with postroad secret set",
    )),
];

fn file(SecretUse { name, target, .. }: &SecretUse) -> Option<String> {
    match target {
        SecretTarget::File(file) if file == name.as_str() => Some(file.clone()),
        SecretTarget::File(file) => Some(format!("{name}={file}")),
        SecretTarget::Variable(_) => None,
    }
}

fn variable(SecretUse { name, target, .. }: &SecretUse) -> Option<String> {
    match target {
        SecretTarget::File(_) => None,
        SecretTarget::Variable(variable) => Some(format!("{variable}={name}")),
    }
}

/// Parses a secret's name and file name. The file name defaults to the secret's name, and either may have a `SERVICE:`
/// prefix.
fn as_file(text: &str) -> (&str, SecretTarget) {
    let Some((name, file)) = text.split_once('=') else {
        let name = text.split_once(':').map_or(text, |(_, name)| name);
        return (name, SecretTarget::File(text.to_owned()));
    };
    match name.split_once(':') {
        Some((service, name)) => (name, SecretTarget::File(format!("{service}:{file}"))),
        None => (name, SecretTarget::File(file.to_owned())),
    }
}

/// Adds a secret. The list is sorted by target, so that reordering the flags does not create a new revision.
fn add(spec: &mut WorkloadSpec, name: &str, target: SecretTarget) -> Result<(), String> {
    let name = name.parse().map_err(|_| "expected the name of a secret, as shown by postroad secret list")?;
    spec.secrets.push(SecretUse::newest(name, target));
    spec.secrets.stable_sort_by(|one, other| one.target.cmp(&other.target));
    Ok(())
}

fn remove(spec: &mut WorkloadSpec, name: &str) -> Result<(), String> {
    if spec.secrets.iter().all(|used| used.name.as_str() != name) {
        return Err(format!("does not use the secret {name}"));
    }
    spec.secrets.retain(|used| used.name.as_str() != name);
    Ok(())
}

fn check(target: &SecretTarget, expected: &str) -> Result<(), String> {
    if target.is_valid() { Ok(()) } else { Err(format!("must be {expected}")) }
}

fn show(spec: &WorkloadSpec) -> Vec<Line> {
    spec.secrets.iter().flat_map(|used| line("secret", Some(format!("{} as the {}", used.name, used.target)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{self, Given};

    #[test]
    fn service_secret_replaces_shared_secret_but_not_another_services() {
        let mut spec = WorkloadSpec::default();
        for (flag, value, expected) in [
            ("secret-env", "KEY=a", "KEY=a"),
            ("secret-env", "web:KEY=a", "web:KEY=a"),
            ("secret-env", "api:KEY=b", "api:KEY=b web:KEY=a"),
            ("secret-env", "KEY=c", "KEY=c"),
            ("secret-file", "web:tls", "tls=web:tls KEY=c"),
            ("secret-file", "web:new=tls", "new=web:tls KEY=c"),
            ("secret-file", "old=api:tls", "old=api:tls new=web:tls KEY=c"),
        ] {
            let mut given = Given::default();
            given.push(flag, value.to_owned());
            options::apply(OPTIONS, &given, &mut spec).unwrap();
            let exported = options::export(OPTIONS, &spec);
            assert_eq!(exported.iter().map(Argument::text).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
