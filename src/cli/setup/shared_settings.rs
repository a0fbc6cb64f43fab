//! Copies settings and deploy keys from the cluster's running hosts to a new host.
//!
//! Any one host may be compromised, so only what all of them agree on is copied, and the plan shows it.

use std::net::SocketAddr;

use postroad_client::ssh::Target;
use postroad_cluster::{id::Role, printable::some};
use postroad_host::{
    config::keys::{KEYS, Key, Kind},
    output::errors::Failure,
};

use super::{
    configuration::{Configuration, PATH},
    plan::{Host, Plan, Step},
    shell::{self, print_progress},
    steps,
};
use crate::cli::deploy_key::shared::{self, SharedKey};

/// The sections that are not specific to one machine. `[update]` is excluded, because no host may add a release key.
const SECTIONS: [&str; 6] = ["alert", "console", "health", "http", "link", "log"];

/// Keys that are never copied: `setup` chooses the ingress ports, and each host has its own addresses.
const OWN_KEYS: [&str; 3] = ["http.listen", "http.listen_tls", "health.dns_addresses"];

pub(super) struct SharedSettings<'a> {
    recipients: Vec<Recipient<'a>>,
    deploy_keys: Vec<SharedKey>,
    /// Warnings about what could not be determined.
    warnings: Vec<String>,
}

struct Recipient<'a> {
    host: &'a Host,
    /// The configuration of one of the hosts to copy from. `keys` lists the keys on which all of those hosts agree.
    reference: Option<Configuration>,
    keys: Vec<&'static Key>,
}

fn shared_keys(references: &[Configuration], own: &Configuration) -> Vec<&'static Key> {
    let is_shared = |key: &&'static Key| {
        let path = key.path();
        let Some(value) = references.first().and_then(|reference| reference.get(&path)) else { return false };
        let is_address_of_host = value.parse::<SocketAddr>().is_ok_and(|address| !address.ip().is_unspecified());
        SECTIONS.contains(&key.section)
            && !OWN_KEYS.contains(&path.as_str())
            && !is_address_of_host
            && own.get(&path).is_none()
            && references.iter().all(|reference| reference.get(&path).as_ref() == Some(&value))
    };
    KEYS.iter().filter(is_shared).collect()
}

/// Returns the `[alert]` keys that do not have the same value in all of these files.
pub(super) fn differing_alert_keys(configurations: &[Configuration]) -> Vec<String> {
    let paths = KEYS.iter().filter(|key| key.section == "alert").map(Key::path);
    paths.filter(|path| configurations.windows(2).any(|pair| pair[0].get(path) != pair[1].get(path))).collect()
}

/// Returns the `[alert]` keys that a reused host already has, with a value that none of the other hosts use.
fn outdated_alert_keys(references: &[Configuration], own: &Configuration) -> Vec<String> {
    let is_outdated = |path: &String| {
        let values: Vec<String> = references.iter().filter_map(|reference| reference.get(path)).collect();
        !values.is_empty() && own.get(path).is_some_and(|value| !values.contains(&value))
    };
    KEYS.iter().filter(|key| key.section == "alert").map(Key::path).filter(is_outdated).collect()
}

impl<'a> SharedSettings<'a> {
    pub(super) fn find(plan: &'a Plan, is_recipient: impl Fn(&Host) -> bool) -> Self {
        let mut shared_settings = Self { recipients: Vec::new(), deploy_keys: Vec::new(), warnings: Vec::new() };
        let is_running = |host: &&Host| !host.is_new() && !host.steps.contains(&Step::Start);
        let sources: Vec<&Host> = plan.hosts.iter().filter(is_running).collect();
        let parse = |host: &Host| Configuration::parse(&host.inspected.facts.configuration()).ok();
        for host in plan.named().filter(|host| is_recipient(host)) {
            // Only control nodes need `[alert]`, so copy from hosts with the same role, if there are any.
            let has_peers = sources.iter().any(|other| other.role == host.role);
            let peers = sources.iter().filter(|other| other.role == host.role || !has_peers);
            let mut references: Vec<Configuration> = peers.filter_map(|other| parse(other)).collect();
            let own = parse(host);
            let keys = own.as_ref().map_or_default(|own| shared_keys(&references, own));
            let outdated = own.as_ref().map_or_default(|own| outdated_alert_keys(&references, own));
            if host.role == Role::Control && !outdated.is_empty() {
                shared_settings.warnings.push(format!(
                    "{} kept its own {}, so it sends alerts differently than the other hosts. To configure every \
                     control node: postroad alert set",
                    host.name,
                    some(outdated)
                ));
            }
            let differing = differing_alert_keys(&references);
            if host.role == Role::Control && !differing.is_empty() {
                shared_settings.warnings.push(format!(
                    "{} did not get {}, because the other hosts disagree. To configure every control node: postroad \
                     alert set",
                    host.name,
                    some(differing)
                ));
            }
            shared_settings.recipients.push(Recipient { host, reference: references.pop(), keys });
        }
        if shared_settings.recipients.is_empty() {
            return shared_settings;
        }
        let logins: Vec<&Target> = sources.iter().map(|host| host.target()).collect();
        match shared::find(&logins) {
            Ok(found) => {
                shared_settings.deploy_keys = found.on_all;
                shared_settings.warnings.extend(found.on_some.iter().map(|name| {
                    format!(
                        "the deploy key {name} was not copied, because it is missing or different on some hosts. If it \
                         is still in use, install it again: postroad deploy-key FILE --workload NAME --install"
                    )
                }));
            }
            Err(failure) => {
                shared_settings.warnings.push(format!("could not copy the deploy keys: {}", failure.message));
            }
        }
        shared_settings
    }

    /// Returns the sentences to show in the plan.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for Recipient { host, reference, keys } in self.recipients.iter().filter(|recipient| !recipient.keys.is_empty())
        {
            let show = |key: &&Key| match reference.as_ref().and_then(|reference| reference.get(&key.path())) {
                Some(value) if !key.kind.is_secret() => format!("{} = {value}", key.path()),
                _ => key.path(),
            };
            let settings = keys.iter().map(show).collect::<Vec<_>>().join(", ");
            sentences.push(format!("{} gets the settings that the other hosts have in common: {settings}.", host.name));
            if keys.iter().any(|key| key.kind == Kind::Path) {
                sentences.push(format!(
                    "Files are not copied, so a setting that refers to a file is skipped unless the file exists on \
                     {}. Copy it there first.",
                    host.target()
                ));
            }
        }
        if !self.deploy_keys.is_empty() {
            let keys = self.deploy_keys.iter().map(SharedKey::describe).collect::<Vec<_>>().join("; ");
            sentences.push(format!("The new hosts get the deploy keys that the other hosts have in common: {keys}."));
        }
        sentences
    }

    /// Lists what only the lost hosts could have had. Backups contain no host configuration, so it is unknown whether
    /// they had it.
    pub(super) fn not_restored(&self, plan: &Plan) -> Vec<&'static str> {
        let survivors: Vec<&Host> = plan.hosts.iter().filter(|host| !host.inspected.is_named).collect();
        let has_new_control = plan.named().any(|host| host.role == Role::Control);
        if !has_new_control || survivors.iter().any(|host| host.role == Role::Control) {
            return Vec::new();
        }
        let mut copied_keys: Vec<&Key> =
            self.recipients.iter().flat_map(|recipient| &recipient.keys).copied().collect();
        for host in plan.named() {
            if let Ok(configuration) = Configuration::parse(&host.inspected.facts.configuration()) {
                copied_keys.extend(KEYS.iter().filter(|key| configuration.get(&key.path()).is_some()));
            }
        }
        let mut missing = Vec::new();
        if copied_keys.iter().all(|key| key.section != "alert") {
            missing.push("[alert]: without it, nobody is notified of problems. Run: postroad alert set");
        }
        if copied_keys.iter().all(|key| key.path() != "health.dns_command") {
            missing.push("health.dns_command and its script: without them, DNS records are not updated automatically");
        }
        missing.push("any other custom settings in postroad.toml, such as update.keys");
        if survivors.is_empty() {
            missing.push("deploy keys");
        }
        missing
    }

    /// Applies the settings and keys. Failures are only warnings, because the cluster works without them.
    pub(super) fn apply(&self) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        for recipient in &self.recipients {
            let name = &recipient.host.name;
            if !recipient.keys.is_empty() || !self.deploy_keys.is_empty() {
                print_progress(&format!("{name}: copying the configuration of the other hosts"));
            }
            warnings.extend(recipient.apply_settings());
            if let Err(failure) = shared::install(recipient.host.target(), &self.deploy_keys) {
                warnings.push(format!("could not install the deploy keys on {name}: {}", failure.message));
            }
        }
        warnings
    }
}

impl Recipient<'_> {
    /// Does not copy files, because a script may depend on other files that only its author knows about.
    fn apply_settings(&self) -> Option<String> {
        let failure = self.write(&self.keys).err()?;
        let name = &self.host.name;
        let (files, others): (Vec<&Key>, Vec<&Key>) = self.keys.iter().copied().partition(|key| key.kind == Kind::Path);
        if files.is_empty() || self.write(&others).is_err() {
            return Some(format!("could not copy the settings of the other hosts to {name}: {}", failure.message));
        }
        let reference = self.reference.as_ref()?;
        let settings: Vec<String> =
            files.iter().filter_map(|key| Some(format!("{} = {}", key.path(), reference.get(&key.path())?))).collect();
        Some(format!(
            "{name} is missing {}. Copy each file from another host, along with any files that it uses. Then set the \
             keys in {PATH} and run this on the host: postroad node reload",
            settings.join(", ")
        ))
    }

    fn write(&self, keys: &[&Key]) -> Result<(), Failure> {
        if keys.is_empty() {
            return Ok(());
        }
        let Some(reference) = &self.reference else { return Ok(()) };
        let target = self.host.target();
        let what = "write the configuration";
        let text = steps::read_configuration(target, what)?.with_keys_from(reference, keys);
        shell::run(target, what, &["configure", &self.host.program, &text.len().to_string()], text.as_bytes()).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_host_inherits_only_shared_machine_independent_settings() {
        let parse = |text: &str| Configuration::parse(text.as_bytes()).unwrap();
        let common = "[alert]\nwebhook = \"https://hooks.invalid/secret\" # ours\nbegins_after_seconds = 5\n\
                      [http]\nlisten = \"0.0.0.0:80\"\n[console]\nlisten = \"127.0.0.1:9441\"\n\
                      [domain]\nzone = \"nl\"\n[health]\ndns_addresses = \"192.0.2.1\"\n[log]\nformat = \"json\"\n";
        let references = [parse(&format!("{common}level = \"debug\"\n")), parse(common)];
        let own = parse("[log]\nformat = \"human\"\n");
        let keys = shared_keys(&references, &own);
        assert_eq!(
            keys.iter().map(|key| key.path()).collect::<Vec<_>>(),
            ["alert.webhook", "alert.begins_after_seconds"]
        );
        let written = parse(&own.with_keys_from(&references[0], &keys));
        assert_eq!(written.get("alert.webhook").as_deref(), Some("https://hooks.invalid/secret"));
        assert_eq!(written.get("alert.begins_after_seconds").as_deref(), Some("5"));
        assert_eq!(written.get("log.format").as_deref(), Some("human"));
        assert!(differing_alert_keys(&references).is_empty());
        assert_eq!(differing_alert_keys(&[written, parse("alert.begins_after_seconds = 5")]), ["alert.webhook"]);
    }

    #[test]
    fn outdated_alert_settings_of_a_reused_host_are_found() {
        let parse = |text: &str| Configuration::parse(text.as_bytes()).unwrap();
        let current = "alert.webhook = 'https://new.test'";
        let previous = "alert.webhook = 'https://old.test'";
        for (reference, own, expected) in
            [(current, previous, "alert.webhook"), (current, current, ""), (current, "", ""), ("", previous, "")]
        {
            assert_eq!(outdated_alert_keys(&[parse(reference)], &parse(own)).join(" "), expected, "{reference} {own}");
        }
    }
}
