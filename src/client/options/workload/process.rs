//! Workload options for starting, stopping and restarting a replica's process.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::workload::{
    container::ContainerKind,
    limits::{STOP_TIMEOUT_SECONDS, STOP_TIMEOUT_SECONDS_MAX},
    restart::DELAY_SECONDS_MAX,
    settings::ProcessSignal,
};

use super::{
    Entry,
    values::{line, non_empty, number, number_unless, one, put, trimmed},
};
use crate::options::{Key, KeyKind, Kind, Line, Rule, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "stop-timeout",
        "SECONDS",
        Kind::Text,
        "The time between the stop signal and SIGKILL when a replica is stopped, restarted or moved \
         [default: 30, or 10 for an --image container without data]",
        |spec| one(spec.stop_timeout_seconds),
        set_stop_timeout,
    )
    .key(Key::new(
        "stop_timeout_seconds",
        KeyKind::Number(1, STOP_TIMEOUT_SECONDS_MAX),
        "60",
        "The number of seconds between the stop signal and SIGKILL when a replica is stopped, restarted or moved. If \
         unset, it is 30, or 10 for a container from `image` that has no data.",
        "a database needs time to save its data, but in strict mode the next replica waits that long",
    )),
    Entry::new(
        "user",
        "USER",
        Kind::Text,
        "The user to run each replica as, by name or uid. A process needs one if its nodes run as root \
         [default: the node's user]",
        |spec| one(spec.process.user.as_ref()),
        |spec, text| put(&mut spec.process.user, Ok(non_empty(text))),
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Values("user"))
    .key(
        Key::new(
            "user",
            KeyKind::TextOrNumber,
            "www-data",
            "The user to run each replica as, by name or uid. A new process needs one if its nodes run as root, \
             and otherwise gets the node's user. Without this key, an existing process keeps its user.",
            "a compromised program then has only that user's permissions",
        )
        .read(trimmed),
    ),
    Entry::new(
        "group",
        "GROUP",
        Kind::Text,
        "The group to run each replica as, by name or gid [default: the user's primary group]",
        |spec| one(spec.process.group.as_ref()),
        |spec, text| put(&mut spec.process.group, Ok(non_empty(text))),
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Values("group"))
    .key(
        Key::new(
            "group",
            KeyKind::TextOrNumber,
            "www-data",
            "The group to run each replica as, by name or gid. If unset, it is the user's primary group.",
            "the group determines which shared files the program can access",
        )
        .read(trimmed),
    ),
    Entry::new(
        "workdir",
        "DIR",
        Kind::Text,
        "The working directory on each node: an absolute path, or a quoted '~' for the user's home [default: /]",
        |spec| one(spec.process.workdir.as_ref()),
        |spec, text| put(&mut spec.process.workdir, Ok(non_empty(text))),
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Values("workdir"))
    .key(
        Key::new(
            "workdir",
            KeyKind::Text,
            "/srv/api",
            "The working directory on each node, or ~ for the user's home. If unset, it is /.",
            "many programs find their files by relative paths",
        )
        .read(trimmed),
    ),
    Entry::new(
        "env-file",
        "FILE",
        Kind::Text,
        "A file of environment variables on each node, read whenever a replica starts. Prefix the path with - to make \
         the file optional",
        |spec| one(spec.process.env_file.as_ref()),
        |spec, text| put(&mut spec.process.env_file, Ok(non_empty(text))),
    )
    .rules(&[Rule::AllowHyphen, Rule::NeedsRestart])
    .show(Show::Values("env file"))
    .key(
        Key::new(
            "env_file",
            KeyKind::Text,
            "/etc/api.env",
            "A file of environment variables on each node, read whenever a replica starts. Prefix the path with - to \
             make the file optional.",
            "its variables can differ from node to node",
        )
        .read(trimmed),
    ),
    Entry::new(
        "stop-signal",
        "SIGNAL",
        Kind::Text,
        "The signal to stop a replica with [default: TERM]",
        |spec| one(spec.process.stop_signal),
        // The default is not stored, so that passing it explicitly starts no rollout and works at format level 1.
        |spec, text| {
            put(&mut spec.process.stop_signal, Ok(signal(text)?.filter(|signal| *signal != ProcessSignal::default())))
        },
    )
    .rules(&[Rule::NeedsRestart])
    .show(Show::Lines(show_stop))
    .key(Key::new(
        "stop_signal",
        KeyKind::Text,
        "QUIT",
        "The signal to stop a replica with. If unset, it is TERM.",
        "some programs need a different signal to shut down gracefully",
    )),
    Entry::new(
        "reload-signal",
        "SIGNAL",
        Kind::Text,
        "The signal that `workload reload` sends, such as HUP [default: none]",
        |spec| one(spec.process.reload_signal),
        |spec, text| put(&mut spec.process.reload_signal, signal(text)),
    )
    .show(Show::Values("reload"))
    .key(Key::new(
        "reload_signal",
        KeyKind::Text,
        "HUP",
        "The signal that postroad workload reload sends. If unset, the workload cannot be reloaded.",
        "a signal that a program does not expect would kill it",
    )),
    Entry::new(
        "restart-delay",
        "SECONDS",
        Kind::Text,
        "The delay before a failed replica is restarted, which doubles with each consecutive failure [default: no \
         delay the first time, then 1]",
        |spec| one(spec.restart.delay_seconds),
        |spec, text| put(&mut spec.restart.delay_seconds, number(text)),
    )
    .show(Show::Lines(show_restart))
    .key(Key::new(
        "restart_delay_seconds",
        KeyKind::Number(1, DELAY_SECONDS_MAX),
        "5",
        "The delay in seconds before a failed replica is restarted. It doubles with each consecutive failure. If \
         unset, the first restart is immediate, and the second waits 1 s.",
        "a program that cannot run should not keep its host busy",
    )),
    Entry::new(
        "restart-delay-max",
        "SECONDS",
        Kind::Text,
        "The maximum restart delay [default: 60]",
        |spec| one(spec.restart.delay_max_seconds),
        |spec, text| put(&mut spec.restart.delay_max_seconds, number(text)),
    )
    .key(Key::new(
        "restart_delay_max_seconds",
        KeyKind::Number(1, DELAY_SECONDS_MAX),
        "120",
        "The maximum restart delay, in seconds. If unset, it is 60.",
        "a replica restarts within this time after the cause of its failures is fixed",
    )),
];

fn signal(text: &str) -> Result<Option<ProcessSignal>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let known = || format!("it must be one of {}", ProcessSignal::ALL.map(ProcessSignal::as_str).join(", "));
    text.trim().parse().map(Some).map_err(|_| known())
}

fn set_stop_timeout(spec: &mut WorkloadSpec, text: &str) -> Result<(), String> {
    // The default of a single container depends on its data, so any value is stored.
    let seconds = match spec.kind() {
        Some(ContainerKind::Container | ContainerKind::Deployment) => number(text),
        Some(ContainerKind::Compose) | None => number_unless(STOP_TIMEOUT_SECONDS, text),
    };
    put(&mut spec.stop_timeout_seconds, seconds)
}

fn show_stop(spec: &WorkloadSpec) -> Vec<Line> {
    let signal = match spec.process.stop_signal {
        None if spec.containers.is_some() => "the container's own stop signal".to_owned(),
        signal => signal.unwrap_or_default().to_string(),
    };
    vec![("stop", format!("{signal}, then SIGKILL after {} s", spec.stop_timeout().as_secs()))]
}

fn show_restart(spec: &WorkloadSpec) -> Vec<Line> {
    let text = |_| {
        let first = spec.restart.wait(1).as_secs();
        let longest = spec.restart.wait(u32::MAX).as_secs();
        format!("{first} s after a failure, and up to {longest} s after repeated failures")
    };
    line("restart", spec.restart.delay_seconds.or(spec.restart.delay_max_seconds).map(text))
}
