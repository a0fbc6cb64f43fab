//! Names that earlier releases used and that the code no longer uses. Responses contain both the old and the new name.
//! The same table is used to translate responses from older nodes.

use Rule::{PacketBytes, PacketText, Renamed, Severity, SeverityReused, Within};

/// A difference between the old and the current form of a JSON object. The old name comes first.
pub(super) enum Rule {
    Renamed(&'static str, &'static str),
    /// The field was renamed, and its value `ok` used to be `well`.
    Severity(&'static str, &'static str),
    /// Like `Severity`, but the old name now has a different meaning, so it is read but never written.
    SeverityReused(&'static str, &'static str),
    /// The packet size of a circuit. It used to depend on the relays, and now depends only on the configuration.
    PacketBytes(&'static str),
    /// The explanation for the packet size.
    PacketText(&'static str),
    /// Applies rules to the objects at a path. The path uses the new names, and `*` matches every item. This rule must
    /// come before any rule that renames a segment of the path.
    Within(&'static str, &'static [Rule]),
}

/// Renamed routes as method, old path and new path. The paths are relative to `/api/`.
pub(super) const OLD_PATHS: &[(&str, &str, &str)] = &[
    ("GET", "console/why", "console/explain"),
    ("GET", "console/vitals", "console/stats"),
    ("GET", "console/placements", "console/circuits"),
    ("POST", "links/{name}/trial", "links/{name}/test"),
];

/// Renamed values in requests to those routes, as field, old value and new value.
pub(super) const OLD_REQUEST_VALUES: &[(&str, &str, &str)] = &[("kind", "death", "relay-loss")];

/// The old and new URLs of web console pages.
pub(super) const OLD_PAGES: &[(&str, &str)] = &[("/why", "/explain"), ("/live/why", "/live/explain")];

/// Renamed metrics, with the old form first. Each form consists of the metric name, its label, and the label value that
/// changed.
pub(super) const OLD_METRICS: &[([&str; 3], [&str; 3])] =
    &[(["postroad_health", "state", "well"], ["postroad_severity", "severity", "ok"])];

/// The rules for responses, by path relative to `/api/`. They apply regardless of the method.
pub(super) const ANSWERS: &[(&str, &[Rule])] = &[
    ("actors/{*path}", &[Within("state", ACTOR)]),
    ("audit", AUDIT),
    ("balancers", &[Within("balancers/*/on/*", BALANCER), Within("on/*", BALANCER)]),
    (
        "balancers/{name}",
        &[
            Within("balancer/on/*", BALANCER),
            Within("before/on/*", BALANCER),
            Within("on/*", BALANCER),
            Within("here", BALANCER),
        ],
    ),
    ("console/actor/{*path}", ACTOR),
    ("console/audit", AUDIT),
    ("console/circuits", &[Within("*", EXPLAINED_CIRCUIT)]),
    ("console/control", &[Within("suspicions/*", REACHABILITY)]),
    (
        "console/explain",
        &[Within("circuits/*", EXPLAINED_CIRCUIT), Renamed("placements", "circuits"), Renamed("without", "relay_loss")],
    ),
    ("console/overview", OVERVIEW),
    ("console/stats", STATS),
    ("console/trace/{id}", &[Renamed("span_us", "duration_us")]),
    ("console/tree", &[Within("branches/*", &[Renamed("look", "condition")])]),
    ("leader", &[Within("reports/*/balancers/*", BALANCER)]),
    ("links/{name}/test", &[Renamed("beat_us", "interval_us"), Renamed("death_at", "loss_at")]),
    ("relays", &[Within("list/*", RELAY)]),
    ("relays/{name}", &[Within("relay", RELAY), Within("session", SESSION)]),
    ("settings", &[Within("settings/*", SETTING)]),
    ("settings/{name}", SETTING),
    ("status", STATUS),
];

/// The rules for JSON that commands build themselves, by the first word of the command.
pub(super) const COMMANDS: &[(&str, &[Rule])] = &[
    ("actor", &[Renamed("noun", "behavior")]),
    ("audit", AUDIT),
    ("diagnose", &[Renamed("why", "explain")]),
    ("link", &[Renamed("death", "relay-loss")]),
];

const ACTOR: &[Rule] = &[Renamed("figures", "stats")];

const AUDIT: &[Rule] = &[Within("lines/*", &[Renamed("what", "action")])];

const BALANCER: &[Rule] = &[Renamed("trouble", "error")];

const EXPLAINED_CIRCUIT: &[Rule] = &[Within("choices/*", &[Renamed("if_it_dies", "on_loss")]), PacketText("packets")];

const OVERVIEW: &[Rule] = &[
    SeverityReused("health", "severity"),
    Within("problems/*", PROBLEM),
    Within("relays/list/*", RELAY),
    Within("cards/*", &[Severity("stands", "severity")]),
    Within("cards/*/heard", &[Within("stats", STATS), Renamed("vitals", "stats")]),
];

const PROBLEM: &[Rule] = &[
    Renamed("about", "subject"),
    Severity("health", "severity"),
    Renamed("next", "hint"),
    Renamed("own", "local"),
    Renamed("what", "message"),
];

const REACHABILITY: &[Rule] = &[Renamed("reached_by", "reachable_from"), Renamed("missed_by", "unreachable_from")];

const RELAY: &[Rule] = &[Within("", REACHABILITY), Within("drain/progress", &[Renamed("unheard", "unreported")])];

const SESSION: &[Rule] = &[Renamed("last_end", "last_error")];

const SETTING: &[Rule] = &[Renamed("least", "min"), Renamed("most", "max"), Renamed("why", "description")];

const STATS: &[Rule] = &[
    Renamed("release", "version"),
    Severity("health", "severity"),
    Within("ways/*", SESSION),
    Within("alarms/*", PROBLEM),
];

const STATUS: &[Rule] = &[
    SeverityReused("health", "severity"),
    Renamed("watch", "renewals"),
    Within("actors", &[Renamed("noticed", "warnings")]),
    Within("balancers/*", BALANCER),
    Within("circuits/*", &[Renamed("opens", "takes_flows"), PacketBytes("packet_bytes"), PacketText("packet_words")]),
    Within("problems/*", PROBLEM),
    Within("relays/list/*", RELAY),
    Within("sessions/*", SESSION),
];
