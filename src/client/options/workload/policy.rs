//! Workload options for the number of replicas, failover, and how replicas are replaced.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::workload::{
    Mode, WorkloadKind,
    limits::{DRAIN_SECONDS_MAX, FAILBACK_SECONDS_MAX, REPLACE_AFTER_SECONDS, REPLACE_AFTER_SECONDS_MAX, REPLICAS_MAX},
    policy::Policy,
    record::FailoverSpeed,
};

use super::{
    Entry,
    data::has_standby,
    values::{line, number, one, positive, put},
};
use crate::options::{Key, KeyKind, Kind, Line, ParameterKind, Rule, Show};

const SPEEDS: [&str; 3] = [FailoverSpeed::Fast.as_str(), FailoverSpeed::Normal.as_str(), FailoverSpeed::Slow.as_str()];

/// The modes of a single-replica workload. Strict mode never runs two replicas concurrently. Available mode allows that
/// to avoid downtime.
const MODES: [&str; 2] = ["strict", "available"];

const DEFAULT: Policy = Policy::STRICT;

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "failover",
        "SPEED",
        Kind::Choice(&SPEEDS),
        "The failover time of a single replica: 8 s (fast), 15 s (normal) or 40 s (slow). The faster the failover, \
         the shorter the network outage that stops the replica [default: fast, or slow with data]",
        // Always export the flag for a workload with a standby, where the default is `slow`.
        |spec| one((spec.failover != FailoverSpeed::default() || has_standby(spec)).then_some(spec.failover.as_str())),
        |spec, text| put(&mut spec.failover, speed(text)),
    )
    .rules(&[Rule::ValueAlias("calm", "slow")])
    .default(SPEEDS[0])
    .key(Key::new(
        "failover",
        KeyKind::Choice(&SPEEDS),
        "slow",
        "The failover time of a single replica: 8 s (fast), 15 s (normal) or 40 s (slow). If unset, it is fast, or \
         slow for a workload with data.",
        "with faster failover, a shorter network outage is enough to stop the replica",
    )),
    Entry::new(
        "replicas",
        "COUNT",
        Kind::Text,
        "The number of replicas, each on a different node [default: 1, in strict mode]",
        |spec| show_unless_default(DEFAULT.replicas, spec.policy.replicas),
        // An empty value means zero replicas, which the cluster rejects.
        |spec, text| put(&mut spec.policy.replicas, positive(text).map(Option::unwrap_or_default)),
    )
    .aliases(&["copies"])
    .default("1")
    .show(Show::Part("policy"))
    .key(
        Key::new(
            "replicas",
            KeyKind::Number(1, REPLICAS_MAX),
            "3",
            "The number of replicas, each on a different node. If unset, there is one replica, in the mode set below.",
            "a node failure then takes down only one replica",
        )
        .alias("copies"),
    )
    .parameter("replicas", ParameterKind::Number, "The number of replicas, each on a different node"),
    Entry::new(
        "mode",
        "MODE",
        Kind::Choice(&MODES),
        "The mode of a single replica. `strict` never runs two replicas at the same time, so a move causes brief \
         downtime. `available` starts the new replica before it stops the old one, and both may run while a node is \
         cut off [default: strict]",
        |spec| one(mode(spec)),
        |spec, text| put(&mut spec.policy.available_mode, Ok(text == MODES[1])),
    )
    .default(MODES[0])
    .show(Show::Part("policy"))
    .key(Key::new(
        "mode",
        KeyKind::Choice(&MODES),
        "available",
        "The mode of a single replica: strict never runs two replicas at the same time, and available starts the new \
         replica before it stops the old one. If unset, it is strict.",
        "a web server can briefly run twice, but most programs that write data cannot",
    ))
    .parameter(
        "availableMode",
        ParameterKind::Boolean(MODES[0], MODES[1]),
        "Whether a single replica may overlap with its replacement",
    ),
    Entry::new(
        "unordered",
        "SWITCH",
        Kind::Choice(&["on", "off", ""]),
        "Place a new replica on the --on node with the most free capacity instead of the first [default: off]",
        |spec| one(spec.unordered.then_some("on")),
        |spec, text| put(&mut spec.unordered, Ok(text == "on")),
    )
    .default("off")
    .show(Show::Lines(|spec| line("unordered", spec.unordered.then_some("its nodes are ranked by free capacity"))))
    .key(Key::new(
        "unordered",
        KeyKind::Boolean,
        "true",
        "Whether to place a new replica on the listed node with the most free capacity. If unset, the first node is \
         used.",
        "workloads with the same list would otherwise all run on its first node",
    )),
    Entry::new(
        "failback",
        "SECONDS",
        Kind::Text,
        "Move back to a preferred node (one that is earlier in --on) after it has been healthy for this long \
         [default: never]",
        |spec| one(spec.policy.failback_delay_seconds),
        |spec, text| put(&mut spec.policy.failback_delay_seconds, number(text)),
    )
    .show(Show::Lines(show_failback))
    .key(Key::new(
        "failback_seconds",
        KeyKind::Number(0, FAILBACK_SECONDS_MAX),
        "300",
        "How many seconds a preferred node (one that is earlier in the list) must be healthy before the workload \
         moves back to it. If unset, the workload never moves back.",
        "moving back briefly interrupts a workload that has only one replica",
    ))
    .parameter(
        "failbackDelaySeconds",
        ParameterKind::Number,
        "How long the preferred node must be healthy before a failback; the default is 300",
    ),
    Entry::new(
        "replace-after",
        "SECONDS",
        Kind::Text,
        "How long a node may be unreachable before its replica is replaced. Applies in available mode or with several \
         replicas [default: 15]",
        |spec| show_unless_default(DEFAULT.replace_after_seconds, spec.policy.replace_after_seconds),
        |spec, text| put(&mut spec.policy.replace_after_seconds, number_or(DEFAULT.replace_after_seconds, text)),
    )
    .aliases(&["grace"])
    .show(Show::Part("policy"))
    .key(
        Key::new(
            "replace_after_seconds",
            KeyKind::Number(REPLACE_AFTER_SECONDS, REPLACE_AFTER_SECONDS_MAX),
            "15",
            "In available mode or with several replicas: how many seconds a node may be unreachable before its replica \
             is replaced. If unset, it is 15.",
            "a node that is only restarting should keep its replica",
        )
        .alias("grace_seconds"),
    )
    .parameter(
        "replacementGraceSeconds",
        ParameterKind::Number,
        "For a workload without a lease: how long a node may be unreachable before its replica is replaced",
    ),
    Entry::new(
        "max-unavailable",
        "COUNT",
        Kind::Text,
        "With several replicas, how many may be unavailable at the same time during a change [default: 1]",
        |spec| show_unless_default(DEFAULT.max_unavailable, spec.policy.max_unavailable),
        |spec, text| put(&mut spec.policy.max_unavailable, number_or(DEFAULT.max_unavailable, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "max_unavailable",
        KeyKind::Number(1, REPLICAS_MAX),
        "1",
        "With several replicas, how many may be unavailable at the same time during a change. If unset, it is 1.",
        "the remaining replicas must carry the load",
    ))
    .parameter("maxUnavailable", ParameterKind::Number, "How many replicas may be unavailable during an update"),
    Entry::new(
        "surge",
        "COUNT",
        Kind::Text,
        "With several replicas, how many extra replicas a change may start on free nodes before it stops old ones \
         [default: 0]",
        |spec| show_unless_default(DEFAULT.max_surge, spec.policy.max_surge),
        |spec, text| put(&mut spec.policy.max_surge, number_or(DEFAULT.max_surge, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "max_surge",
        KeyKind::Number(0, REPLICAS_MAX),
        "1",
        "With several replicas, how many extra replicas a change may start before it stops old ones. If unset, it is \
         0.",
        "extra replicas need free nodes",
    ))
    .parameter("maxSurge", ParameterKind::Number, "How many extra replicas an update may start"),
    Entry::new(
        "drain",
        "SECONDS",
        Kind::Text,
        "The maximum time that a planned stop waits for a replica's open connections to finish [default: 5]",
        |spec| show_unless_default(DEFAULT.drain_seconds, spec.policy.drain_seconds),
        |spec, text| put(&mut spec.policy.drain_seconds, number_or(DEFAULT.drain_seconds, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "drain_seconds",
        KeyKind::Number(0, DRAIN_SECONDS_MAX),
        "5",
        "The maximum number of seconds that a planned stop waits for a replica's open connections to finish. If \
         unset, it is 5.",
        "requests in progress can finish, while new connections go to other replicas",
    ))
    .parameter("drainSeconds", ParameterKind::Number, "How long a replica serves open connections before it stops"),
];

fn show_unless_default(default: u32, number: u32) -> Vec<String> {
    one((number != default).then_some(number))
}

fn number_or(default: u32, text: &str) -> Result<u32, String> {
    Ok(number(text)?.unwrap_or(default))
}

fn speed(text: &str) -> Result<FailoverSpeed, String> {
    let speed = FailoverSpeed::ALL.into_iter().find(|speed| speed.as_str() == text);
    speed.ok_or_else(|| format!("it must be one of {}", SPEEDS.join(", ")))
}

fn mode(spec: &WorkloadSpec) -> Option<&'static str> {
    match spec.policy.mode() {
        Mode::Available => Some(MODES[1]),
        // Export the flag for a deployment, where the default is available mode.
        Mode::Strict => WorkloadKind::new(spec.kind()).updates_in_second_slot().then_some(MODES[0]),
        Mode::Replicated => None,
    }
}

fn show_failback(spec: &WorkloadSpec) -> Vec<Line> {
    let text = |delay| format!("to a preferred node, once that node has been healthy for {delay} s");
    line("failback", spec.policy.failback_delay_seconds.map(text))
}
