//! The names that earlier releases used and the code no longer does. Answers carry both the old and the new name, and
//! the same table translates the answers of older nodes.

use Rule::{PacketBytes, PacketText, Renamed, Severity, SeverityReused, Within};

/// What is old about an object. The first name is the old one.
pub(super) enum Rule {
    Renamed(&'static str, &'static str),
    /// Renamed, and `ok` was `well`.
    Severity(&'static str, &'static str),
    /// The same, but the old name has another meaning now: it is read, and not written.
    SeverityReused(&'static str, &'static str),
    /// The size of a circuit's packets. It once followed the relays, and now follows the configuration alone.
    PacketBytes(&'static str),
    /// The reason for that size.
    PacketText(&'static str),
    /// The rules of the objects at this path of new names, in which `*` is every item. They stand before the rule that
    /// renames a part of the path.
    Within(&'static str, &'static [Rule]),
}

/// The method, the old path and the new one, below `/api/`.
pub(super) const OLD_PATHS: &[(&str, &str, &str)] = &[
    ("GET", "console/why", "console/explain"),
    ("GET", "console/vitals", "console/stats"),
    ("GET", "console/placements", "console/circuits"),
    ("POST", "links/{name}/trial", "links/{name}/test"),
];

/// A field of the requests to those paths, with an old and a new value.
pub(super) const OLD_REQUEST_VALUES: &[(&str, &str, &str)] = &[("kind", "death", "relay-loss")];

/// The old and the new address of a page in a browser.
pub(super) const OLD_PAGES: &[(&str, &str)] = &[("/why", "/explain"), ("/live/why", "/live/explain")];

/// An old metric with its label and the value of that which differs, and the same of the new one.
pub(super) const OLD_METRICS: &[([&str; 3], [&str; 3])] =
    &[(["postroad_health", "state", "well"], ["postroad_severity", "severity", "ok"])];

/// The answers by their path below `/api/`, whatever the method.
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

/// The JSON that commands put together themselves, by the command's first word.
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
