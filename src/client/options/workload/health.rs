//! Workload options for health checks, the trial period of a new revision, and the command that runs before a rollout.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::workload::{
    check_plan::{CheckSpec, PERIOD_SECONDS_MAX, Probe, THRESHOLD_MAX, TIMEOUT_SECONDS_MAX},
    limits::{PROVE_AFTER_SECONDS, PROVE_AFTER_SECONDS_MAX},
};

use super::{
    Entry,
    values::{command, line, non_empty, number, number_unless, one, put, quoted, trimmed, words},
};
use crate::options::{Argument, Key, KeyKind, Kind, Line, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "health",
        "PATH",
        Kind::Text,
        "Check health with an HTTP GET of this path on --port, which must return a status from 200 to 399. The \
         request uses the host and protocol of the workload's address, unless you pass a full URL. An empty value \
         removes any kind of health check and its timing settings",
        |spec| one(spec.health.as_ref()),
        |spec, text| put(&mut spec.health, Ok(non_empty(text))),
    )
    .clear(|before, _| clear_kind(before, "health"))
    .show(Show::Lines(show_check))
    .key(
        Key::new(
            "health",
            KeyKind::Text,
            "/healthz",
            "An HTTP path to request on that port, or a full URL to set the request's host and protocol. A healthy \
             replica returns a status from 200 to 399.",
            "a program that hangs still accepts connections",
        )
        .read(trimmed),
    ),
    Entry::new(
        "health-tcp",
        "",
        Kind::Switch,
        "Check health by opening a TCP connection to --port",
        |spec| one(check(spec).tcp.then_some("")),
        |spec, _| put(&mut check_mut(spec).tcp, Ok(true)),
    )
    .clear(|before, _| clear_kind(before, "health"))
    .key(Key::new(
        "health_tcp",
        KeyKind::Boolean,
        "true",
        "Whether to check health with a TCP connection to that port instead of an HTTP request.",
        "not every program speaks HTTP",
    )),
    Entry::new(
        "health-command",
        "COMMAND",
        Kind::Text,
        "Check health by running this command, which must exit with status 0. Use an absolute path",
        |spec| one(check(spec).command.as_deref().map(quoted)),
        |spec, text| put(&mut check_mut(spec).command, non_empty(text).as_deref().map(command).transpose()),
    )
    .clear(|before, _| clear_kind(before, "health-command"))
    .key(
        Key::new(
            "health_command",
            KeyKind::Words,
            "/usr/bin/redis-cli -e ping",
            "A health check command, which must exit with status 0. It has the same syntax as run. Set only one kind \
             of check.",
            "a program's own client is the most reliable test of whether it works",
        )
        .read(|text| command(text).map(|_| vec![text.to_owned()])),
    ),
    Entry::new(
        "health-interval",
        "SECONDS",
        Kind::Text,
        "The interval between checks of a healthy replica [default: 30]",
        |spec| one(check(spec).interval_seconds),
        |spec, text| put(&mut check_mut(spec).interval_seconds, number(text)),
    )
    .key(Key::new(
        "health_interval_seconds",
        KeyKind::Number(1, PERIOD_SECONDS_MAX),
        "10",
        "The interval between checks of a healthy replica, in seconds. If unset, it is 30.",
        "an unhealthy replica keeps getting requests until it is checked",
    )),
    Entry::new(
        "health-timeout",
        "SECONDS",
        Kind::Text,
        "The timeout for each check [default: 2]",
        |spec| one(check(spec).timeout_seconds),
        |spec, text| put(&mut check_mut(spec).timeout_seconds, number(text)),
    )
    .key(Key::new(
        "health_timeout_seconds",
        KeyKind::Number(1, TIMEOUT_SECONDS_MAX),
        "5",
        "The timeout for each check, in seconds. If unset, it is 2.",
        "a program that hangs never responds",
    )),
    Entry::new(
        "health-threshold",
        "COUNT",
        Kind::Text,
        "The number of consecutive failed checks before the replica is restarted [default: 2]",
        |spec| one(check(spec).threshold),
        |spec, text| put(&mut check_mut(spec).threshold, number(text)),
    )
    .key(Key::new(
        "health_threshold",
        KeyKind::Number(1, THRESHOLD_MAX),
        "3",
        "The number of consecutive failed checks before the replica is restarted. If unset, it is 2.",
        "one slow response should not restart a replica",
    )),
    Entry::new(
        "health-start-period",
        "SECONDS",
        Kind::Text,
        "How long a new replica has to pass its first check [default: 120]",
        |spec| one(check(spec).start_period_seconds),
        |spec, text| put(&mut check_mut(spec).start_period_seconds, number(text)),
    )
    .key(Key::new(
        "health_start_period_seconds",
        KeyKind::Number(1, PERIOD_SECONDS_MAX),
        "300",
        "How many seconds a new replica has to pass its first check. If unset, it is 120.",
        "a revision that hangs at startup is rolled back after this time",
    )),
    Entry::new(
        "prove-after",
        "SECONDS",
        Kind::Text,
        "How long the first replica of a new revision must stay healthy before the rollout continues [default: 60]",
        |spec| one(spec.prove_after_seconds),
        |spec, text| put(&mut spec.prove_after_seconds, number_unless(PROVE_AFTER_SECONDS, text)),
    )
    .show(Show::Lines(|spec| {
        vec![("trial", format!("a new revision must stay healthy for {} s", spec.prove_after().as_secs()))]
    }))
    .key(Key::new(
        "prove_after_seconds",
        KeyKind::Number(0, PROVE_AFTER_SECONDS_MAX),
        "120",
        "How many seconds the first replica of a new revision must stay healthy before the rollout continues. If \
         unset, it is 60.",
        "a revision that fails within this time reaches only one replica",
    )),
    Entry::new(
        "before-rollout",
        "COMMAND",
        Kind::Text,
        "Run this command, such as a database migration, once with each new revision before any replica is updated. \
         If it fails, the rollout fails. An empty value removes it",
        |spec| one(before_rollout(spec)),
        |spec, text| put(&mut spec.before_rollout, words(text)),
    )
    .show(Show::Lines(|spec| line("before", before_rollout(spec).map(|words| format!("each rollout runs {words}")))))
    .key(
        Key::new(
            "before_rollout",
            KeyKind::Words,
            "/srv/api migrate",
            "A command to run once with each new revision before any replica is updated. It has the same syntax as \
             run.",
            "a database must be migrated before the new version starts",
        )
        .read(|text| words(text).map(|_| vec![text.to_owned()])),
    ),
];

fn before_rollout(spec: &WorkloadSpec) -> Option<String> {
    (!spec.before_rollout.is_empty()).then(|| quoted(&spec.before_rollout))
}

fn check(spec: &WorkloadSpec) -> CheckSpec {
    spec.check.clone().unwrap_or_default()
}

fn check_mut(spec: &mut WorkloadSpec) -> &mut CheckSpec {
    spec.check.get_or_insert_default()
}

/// The argument that undoes adding a health check: this flag with an empty value. It is not needed if the workload had
/// a check before, because restoring that check replaces the new one.
fn clear_kind(before: &WorkloadSpec, flag: &'static str) -> Option<Argument> {
    let CheckSpec { tcp, command, .. } = check(before);
    (before.health.is_none() && !tcp && command.is_none()).then(|| Argument::new(flag, ""))
}

fn show_check(spec: &WorkloadSpec) -> Vec<Line> {
    let Some(plan) = spec.template().check_plan() else { return Vec::new() };
    let probe = match &plan.probe {
        Probe::Http(check) => format!("GET {}{}", check.origin.as_deref().unwrap_or_default(), check.path),
        Probe::Tcp { port } => format!("a connection to port {port}"),
        Probe::Command(words) => quoted(words),
        Probe::Engine { port: None } => "the container's own health check, if it has one".to_owned(),
        Probe::Engine { port: Some(port) } => {
            format!("the container's own health check, or else a connection to port {port}")
        }
    };
    let start = plan.start_period.map_or_default(|period| format!(", start period {} s", period.as_secs()));
    let interval = plan.interval.as_secs();
    let timeout = plan.timeout.as_secs();
    let threshold = plan.threshold;
    line("health", Some(format!("{probe}; every {interval} s, timeout {timeout} s, threshold {threshold}{start}")))
}
