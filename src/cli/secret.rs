//! `postroad secret set|list|remove`: manages the passwords, keys and certificates that workloads receive as files or
//! environment variables.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Read as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use postroad_api::{
    endpoint,
    types::{SecretChange, SecretList, SecretSet},
};
use postroad_client::plan::present;
use postroad_cluster::{
    id::Name,
    workload::secret::{check_size, limits::VALUE_BYTES_MAX},
};
use postroad_host::{
    input::read_bytes,
    output::{
        errors::Failure,
        format::{self, now},
        progress::ProgressOutput,
        result::Output,
        table::Table,
    },
};
use postroad_trust::SecretValue;
use serde_json::{Value, json};

use super::{
    Context, read,
    removal::Removal,
    workload::{Following, follow_all, secrets::shared_warning},
};

/// Manage passwords, keys and certificates for workloads
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad secret set db-password --file password.txt\n\n\
                        To pass a secret to a workload, use --secret-env or --secret-file. No command prints a \
                        secret's value.")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Set a secret from a file or standard input, and roll it out to the workloads that use it
    #[command(after_help = "Example: postroad secret set db-password --file password.txt\n\n\
                            The command waits for the rollouts to finish. If a workload fails with the new value, \
                            it rolls back to the previous value and the exit status is 1.")]
    Set {
        /// The secret's name
        name: Name,
        /// Rejected without being echoed, because other users on the host can read a command's arguments
        #[arg(hide = true)]
        value: Vec<String>,
        /// Read the value, text or binary, from this file [default: standard input]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        following: Following,
    },
    /// List secrets and the workloads that use them (values are not shown)
    #[command(after_help = "Example: postroad secret list")]
    List,
    /// Remove a secret that no workload uses
    #[command(after_help = "Example: postroad secret remove db-password")]
    Remove {
        /// The secret's name
        name: Name,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the value cannot be read, the node is unreachable, or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Set { name, value, .. } if !value.is_empty() => Err(Failure::usage(
                "a secret's value cannot be passed as an argument, because it would be visible to other users and in \
                 the shell history",
            )
            .hint(format!("Pass it in a file or on standard input: postroad secret set {name} --file FILE"))),
            Verb::Set { name, file, following, .. } => set(context, name, file.as_deref(), following),
            Verb::List => list(context),
            Verb::Remove { name, yes } => {
                Removal::new("secret", name.as_str()).confirm(
                    context,
                    *yes,
                    &format!("the value of secret {name} will be permanently deleted"),
                )?;
                let mut output = context.send(endpoint::SECRET_REMOVE.request(name))?;
                output.human = format!("removed secret {name}");
                Ok(output)
            }
        }
    }
}

fn read_value(name: &Name, file: Option<&Path>) -> Result<SecretValue, Failure> {
    let limit = VALUE_BYTES_MAX as u64;
    let (source, bytes) = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => (file.display().to_string(), read_bytes(file, limit)),
        None if io::stdin().is_terminal() => {
            return Err(Failure::usage("no value was provided, and typing it would show it on the terminal")
                .hint(format!("Pass it in a file or through a pipe: postroad secret set {name} --file FILE")));
        }
        None => {
            let mut bytes = Vec::new();
            ("standard input".to_owned(), io::stdin().take(limit + 1).read_to_end(&mut bytes).map(|_| bytes))
        }
    };
    let value = match bytes {
        Ok(bytes) => SecretValue::new(bytes),
        Err(error) => {
            if error.kind() == io::ErrorKind::FileTooLarge {
                check_size(name, VALUE_BYTES_MAX + 1)?;
            }
            return Err(Failure::failed("SECRET_UNREADABLE", format!("could not read {source}: {error}"))
                .hint("Check the path and its permissions"));
        }
    };
    // Treat a lone newline as empty, because that is what `echo "$UNSET"` prints.
    check_size(name, if value.trimmed().is_empty() { 0 } else { value.expose().len() })?;
    Ok(value)
}

fn set(context: &Context, name: &Name, file: Option<&Path>, following: &Following) -> Result<Output, Failure> {
    let value = read_value(name, file)?;
    let body = SecretSet { value_base64: value.to_base64() };
    let warning = utf16_warning(value.expose());
    let mut output = match (context.send(endpoint::SECRET_SET.with(name, &body)), warning) {
        (Err(failure), Some(warning)) if failure.code == "SECRET_INVALID" => return Err(failure.hint(warning)),
        (response, warning) => response?.warn(warning),
    };
    let SecretChange { changed, rollouts, stopped, .. } = read(&output)?;
    let mut lines = vec![format!("secret {name} {}", if changed { "is set" } else { "already has this value" })];
    lines.extend(
        stopped.iter().map(|workload| format!("{workload} is stopped, and will get the new value when it starts")),
    );
    let mut by_entry: BTreeMap<u64, Vec<Name>> = BTreeMap::new();
    for rollout in rollouts {
        // The secret is already stored, so a failed lookup must not fail the command. It only provides a warning.
        if let Ok((workload, _)) = present::workload(&context.client()?, &rollout.workload)
            && let Some(warning) = shared_warning(&workload.name, &workload.spec, |used| used.name == *name)
        {
            let line = format!("workload {}: all services restart, because they share secret {name}", workload.name);
            ProgressOutput::new(context.style, context.global.json).line(line);
            output.warnings.push(warning);
        }
        by_entry.entry(rollout.entry).or_default().push(rollout.workload);
    }
    let mut results = Vec::new();
    for (entry, workloads) in by_entry {
        let followed = follow_all(context, &workloads, entry, following)?;
        if let Value::Array(responses) = followed.data {
            results.extend(responses);
        }
        lines.push(followed.human);
        output.warnings.extend(followed.warnings);
        output.exit = output.exit.or(followed.exit);
    }
    output.data["outcome"] = json!(outcome(&results, !stopped.is_empty()));
    output.data["workloads"] = Value::Array(results);
    output.human = lines.join("\n");
    Ok(output)
}

/// Warns about a UTF-16 value. It is not converted, because replicas receive the file byte for byte.
fn utf16_warning(value: &[u8]) -> Option<String> {
    matches!(value, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]).then(|| {
        "the value is UTF-16 text, which cannot be used as an environment variable and which few programs can read. \
         Convert it with iconv -f UTF-16 -t UTF-8 and set it again"
            .to_owned()
    })
}

/// Returns the combined outcome of all rollouts. As with the exit status, the first unsuccessful rollout decides.
fn outcome(results: &[Value], has_stopped: bool) -> &str {
    let mut outcomes = results.iter().filter_map(|result| result["outcome"].as_str());
    let failed = outcomes.clone().find(|outcome| !["done", "detached", "deferred"].contains(outcome));
    let otherwise = if results.is_empty() && has_stopped { "deferred" } else { "done" };
    failed.or_else(|| outcomes.find(|outcome| *outcome == "detached")).unwrap_or(otherwise)
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (SecretList { secrets }, mut output) = context.call(endpoint::SECRET_LIST.request())?;
    let mut table = Table::new(["secret", "set", "previous values", "used by"]);
    for secret in &secrets {
        let user = |workload: &Name| {
            if secret.outdated.contains(workload) {
                format!("{workload} (previous value)")
            } else {
                workload.to_string()
            }
        };
        let users = secret.used_by.iter().map(user).collect::<Vec<_>>().join(", ");
        let set = format::relative_time(secret.set, now());
        table.row([secret.name.to_string(), set, secret.earlier_values.to_string(), users]);
    }
    output.human = if table.is_empty() {
        "no secrets yet. To create one: postroad secret set NAME --file FILE".to_owned()
    } else {
        table.render(context.style)
    };
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_values_with_utf16_bom() {
        assert!(utf16_warning(b"\xff\xfea\0").unwrap().contains("iconv -f UTF-16 -t UTF-8"));
        assert!(utf16_warning(b"\xfe\xff\0a").is_some());
        assert_eq!(utf16_warning(b"\xef\xbb\xbfa"), None);
    }

    #[test]
    fn first_unsuccessful_rollout_determines_outcome() {
        let results = ["done", "detached", "failed", "timed-out"].map(|outcome| json!({ "outcome": outcome }));
        assert_eq!(
            [4, 2, 1, 0].map(|count| outcome(&results[..count], true)),
            ["failed", "detached", "done", "deferred"]
        );
        assert_eq!(outcome(&[], false), "done");
    }
}
