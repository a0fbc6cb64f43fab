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
        "How soon another node takes over the only replica: after 8, 15 or 40 s. With faster failover, a shorter \
         network outage is enough to stop the replica [default: fast, or slow with data]",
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
        "How soon another node takes over the only replica: after 8, 15 or 40 s. If unset, it is fast, or slow for a \
         workload with data.",
        "with faster failover, a shorter network outage is enough to stop the replica",
    )),
    Entry::new(
        "replicas",
        "COUNT",
        Kind::Text,
        "How many replicas run at a time, each on a different node [default: 1, in strict mode]",
        |spec| unless(DEFAULT.replicas, spec.policy.replicas),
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
            "How many replicas run at a time, each on a different node. If unset, there is one, in the mode given \
             below.",
            "the failure of one node then costs only one replica",
        )
        .alias("copies"),
    )
    .parameter("replicas", ParameterKind::Number, "How many replicas run, each on another node"),
    Entry::new(
        "mode",
        "MODE",
        Kind::Choice(&MODES),
        "For a single replica. `strict` never runs two at once, so the workload is down briefly when it moves. \
         `available` starts the new replica before the old one stops, and two may run while a node is cut off \
         [default: strict]",
        |spec| one(mode(spec)),
        |spec, text| put(&mut spec.policy.available_mode, Ok(text == MODES[1])),
    )
    .default(MODES[0])
    .show(Show::Part("policy"))
    .key(Key::new(
        "mode",
        KeyKind::Choice(&MODES),
        "available",
        "For a single replica: strict never runs two at once, and available starts the new replica before the old one \
         stops. If unset, it is strict.",
        "a web server may run twice for a moment, and most programs that write may not",
    ))
    .parameter(
        "availableMode",
        ParameterKind::Boolean(MODES[0], MODES[1]),
        "Whether a single replica may overlap with the next",
    ),
    Entry::new(
        "unordered",
        "SWITCH",
        Kind::Choice(&["on", "off", ""]),
        "Whether a new replica goes to the node of --on that has the most room, and not to the first [default: off]",
        |spec| one(spec.unordered.then_some("on")),
        |spec, text| put(&mut spec.unordered, Ok(text == "on")),
    )
    .default("off")
    .show(Show::Lines(|spec| line("unordered", spec.unordered.then_some("its nodes are ranked by their room"))))
    .key(Key::new(
        "unordered",
        KeyKind::Boolean,
        "true",
        "Whether a new replica goes to the listed node that has the most room. If unset, it goes to the first.",
        "workloads with the same list would all run on its first node",
    )),
    Entry::new(
        "failback",
        "SECONDS",
        Kind::Text,
        "Move back to a node that is earlier in --on, once that node has been healthy for this many seconds [default: \
         never]",
        |spec| one(spec.policy.failback_delay_seconds),
        |spec, text| put(&mut spec.policy.failback_delay_seconds, number(text)),
    )
    .show(Show::Lines(show_failback))
    .key(Key::new(
        "failback_seconds",
        KeyKind::Number(0, FAILBACK_SECONDS_MAX),
        "300",
        "How many seconds a node that is earlier in the list must be healthy before the workload moves back to it. If \
         unset, the workload never moves back.",
        "moving back briefly interrupts a workload that has only one replica",
    ))
    .parameter(
        "failbackDelaySeconds",
        ParameterKind::Number,
        "How long that node must be healthy first; by default 300",
    ),
    Entry::new(
        "replace-after",
        "SECONDS",
        Kind::Text,
        "In available mode or with several replicas: how many seconds a node may be unreachable before its replica is \
         replaced [default: 15]",
        |spec| unless(DEFAULT.replace_after_seconds, spec.policy.replace_after_seconds),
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
            "a node that only restarts should keep its replica",
        )
        .alias("grace_seconds"),
    )
    .parameter(
        "replacementGraceSeconds",
        ParameterKind::Number,
        "How long a node may be unreachable, without a lease",
    ),
    Entry::new(
        "max-unavailable",
        "COUNT",
        Kind::Text,
        "With several replicas: how many may be out of service at once during a change [default: 1]",
        |spec| unless(DEFAULT.max_unavailable, spec.policy.max_unavailable),
        |spec, text| put(&mut spec.policy.max_unavailable, number_or(DEFAULT.max_unavailable, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "max_unavailable",
        KeyKind::Number(1, REPLICAS_MAX),
        "1",
        "With several replicas: how many may be out of service at once during a change. If unset, it is 1.",
        "the remaining replicas must carry the load",
    ))
    .parameter("maxUnavailable", ParameterKind::Number, "How many replicas an update may take out at once"),
    Entry::new(
        "surge",
        "COUNT",
        Kind::Text,
        "With several replicas: how many extra replicas a change may start on free nodes before it stops old ones \
         [default: 0]",
        |spec| unless(DEFAULT.max_surge, spec.policy.max_surge),
        |spec, text| put(&mut spec.policy.max_surge, number_or(DEFAULT.max_surge, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "max_surge",
        KeyKind::Number(0, REPLICAS_MAX),
        "1",
        "With several replicas: how many extra replicas a change may start before it stops old ones. If unset, it is \
         0.",
        "extra replicas need free nodes",
    ))
    .parameter("maxSurge", ParameterKind::Number, "How many extra replicas an update may start"),
    Entry::new(
        "drain",
        "SECONDS",
        Kind::Text,
        "For how many seconds at most a planned stop waits for a replica's open connections [default: 5]",
        |spec| unless(DEFAULT.drain_seconds, spec.policy.drain_seconds),
        |spec, text| put(&mut spec.policy.drain_seconds, number_or(DEFAULT.drain_seconds, text)),
    )
    .show(Show::Part("policy"))
    .key(Key::new(
        "drain_seconds",
        KeyKind::Number(0, DRAIN_SECONDS_MAX),
        "5",
        "For how many seconds at most a planned stop waits for a replica's open connections. If unset, it is 5.",
        "requests in progress can finish, while new connections go to other replicas",
    ))
    .parameter("drainSeconds", ParameterKind::Number, "How long a replica serves open connections before it stops"),
];

fn unless(default: u32, number: u32) -> Vec<String> {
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
