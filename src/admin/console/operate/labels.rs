//! The label and help text of each form field, and when the field applies.

use super::catalog::{self, Operation};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Label {
    pub(crate) text: &'static str,
    /// One line of help.
    pub(crate) help: &'static str,
    /// The value that applies if the field is empty, or an example.
    pub(crate) placeholder: &'static str,
    /// The name of the rule in `operate.js` that decides whether the field applies. Empty if it always applies.
    pub(crate) condition: &'static str,
    /// The text for each choice whose value is not self-explanatory.
    pub(crate) choices: &'static [(&'static str, &'static str)],
}

impl Label {
    const fn new(text: &'static str, help: &'static str) -> Self {
        Self { text, help, placeholder: "", condition: "", choices: &[] }
    }

    const fn placeholder(self, placeholder: &'static str) -> Self {
        Self { placeholder, ..self }
    }

    const fn only_if(self, condition: &'static str) -> Self {
        Self { condition, ..self }
    }

    const fn choices(self, choices: &'static [(&'static str, &'static str)]) -> Self {
        Self { choices, ..self }
    }

    pub(crate) fn choice<'a>(&self, value: &'a str) -> &'a str {
        self.choices.iter().find(|(known, _)| *known == value).map_or(value, |(_, text)| text)
    }
}

/// The label of one of an operation's fields.
pub(super) fn find(operation: &Operation, field: &str) -> Option<Label> {
    if operation.id == catalog::AVAILABILITY.id {
        return availability(field);
    }
    if operation.id == catalog::ADOPT.id {
        return adoption(field);
    }
    Some(match (operation.id, field) {
        ("workload/rollback", "revision") => {
            Label::new("Revision", "Leave empty for the last proven revision before the current one.")
        }
        ("workload/move", "to") => Label::new("Move to", "Only nodes that may run the workload are listed."),
        ("workload/promote", "to") => {
            Label::new("New owner", "The node whose copy of the data is used from now on.").placeholder("the standby")
        }
        ("workload/restore", "at") => Label::new("Restore point", "An ID from the list, a time in UTC, or \"latest\".")
            .placeholder("e.g. 1 hour ago"),
        ("workload/discard", "discard") => Label::new("Node", "The former owner whose old data is deleted."),
        ("workload/disable", "on") => Label::new("Keep it on", "Replicas on all other nodes are stopped."),
        ("relay/add", "name") => Label::new("Name", "The new relay's name in the cluster.").placeholder("e.g. fra-1"),
        ("relay/add", "advertise") => Label::new("Public address", "Open this port for both UDP and TCP.")
            .placeholder("e.g. fra-1.example.com:9443"),
        ("relay/re-enroll", "from") => Label::new("Allowed host", "The command only works from this host, or \"any\".")
            .placeholder("the relay's public address"),
        ("relay/re-enroll", "force") => {
            Label::new("Replace a working key", "Required if the relay is still connected.")
        }
        ("setting/policy-lease", "value") => {
            Label::new("Policy lease (hours)", "From 1 to 168. After it expires, relays reject new connections.")
        }
        ("setting/grant-lifetime", "value") => {
            Label::new("Grant lifetime (hours)", "From 1 to 224. A grant lasts at least 4/3 of the policy lease.")
        }
        ("update/retry", "skip") => Label::new("Nodes to skip", "These nodes keep their current release."),
        ("update/retry", "force") => {
            Label::new("Reset stuck connections", "Close connections that cannot be handed over, instead of failing.")
        }
        ("link/add", "name") => Label::new("Name", "The new link's name.").placeholder("e.g. postgres"),
        ("link/add", "from") => Label::new("Listen on", "NODE=ADDRESS:PORT or NODE=URL. Separate entries with spaces.")
            .placeholder("e.g. web-1=127.0.0.1:5432"),
        ("link/add", "to") => Label::new("Forward to", "NODE=HOST:PORT, with the address as seen from that node.")
            .placeholder("e.g. db-1=127.0.0.1:5432"),
        ("link/add", "spread") => {
            Label::new("Relays", "How many relays share the connections, from 1 to 8.").placeholder("2")
        }
        _ => return None,
    })
}

fn availability(field: &str) -> Option<Label> {
    Some(match field {
        "replicas" => Label::new("Replicas", "Each replica runs on a different node.").placeholder("1"),
        "mode" => Label::new("Mode", "Available mode avoids downtime, but two replicas may briefly run at once.")
            .placeholder("strict")
            .choices(&[("strict", "strict: never two at once"), ("available", "available: replicas may overlap")])
            .only_if("one-replica"),
        "on" => Label::new("Nodes", "Preferred first; none means any node. With data, the second is the standby."),
        "unordered" => Label::new("Choose a node by", "How the node for a new replica is picked.")
            .placeholder("off")
            .choices(&[("off", "order of the list"), ("on", "most free capacity")])
            .only_if("several-nodes"),
        "failover" => Label::new("Failover time", "With faster failover, a shorter network outage stops the replica.")
            .placeholder("fast")
            .choices(&[("fast", "fast: 8 s"), ("normal", "normal: 15 s"), ("slow", "slow: 40 s")])
            .only_if("strict"),
        "failback" => Label::new("Fail back after (s)", "Move back once a preferred node has been healthy this long.")
            .placeholder("never")
            .only_if("preferred-node"),
        "replace-after" => Label::new("Replace after (s)", "Replace a replica once its node is unreachable this long.")
            .placeholder("15")
            .only_if("not-strict"),
        "max-unavailable" => Label::new("Max unavailable", "How many replicas may be down at once during a rollout.")
            .placeholder("1")
            .only_if("several-replicas"),
        "surge" => Label::new("Extra replicas", "How many extra replicas a rollout may start on free nodes.")
            .placeholder("0")
            .only_if("several-replicas"),
        "drain" => {
            Label::new("Drain timeout (s)", "How long a planned stop waits for open connections.").placeholder("5")
        }
        "prove-after" => Label::new("Trial period (s)", "How long a new revision must stay healthy to be accepted.")
            .placeholder("60"),
        _ => return None,
    })
}

fn adoption(field: &str) -> Option<Label> {
    Some(match field {
        "workload" => Label::new("Workload name", "The name that it gets in the cluster.").placeholder("e.g. shop"),
        "project" => Label::new("Compose project", "The running project, if its name differs from the workload's.")
            .only_if("no-container"),
        "container" => Label::new("Container", "The name or ID of a single running container.").only_if("no-project"),
        "host" => Label::new("Host", "The node on which it is running.").placeholder("find it automatically"),
        "service" => Label::new("Service", "The Compose service that receives requests.")
            .placeholder("the only service")
            .only_if("no-container"),
        "port" => Label::new("Port", "The port that it listens on inside the container.").placeholder("e.g. 80"),
        "url" => Label::new("URLs", "Served on every ingress node. Separate URLs with spaces.")
            .placeholder("e.g. https://shop.example.org"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The help text that fits on one line of the dialog.
    const HELP_CHARS_MAX: usize = 76;

    #[test]
    fn every_field_has_a_label_one_line_of_help_and_a_known_condition() {
        let script = include_str!("../operate.js");
        for operation in catalog::OPERATIONS {
            for field in operation.fields {
                let label = find(operation, field).unwrap_or_else(|| panic!("{}: {field} has no label", operation.id));
                assert!(label.help.len() <= HELP_CHARS_MAX && !label.help.contains("--"), "{label:?}");
                assert!(
                    label.condition.is_empty() || script.contains(&format!("\"{}\":", label.condition)),
                    "{label:?}"
                );
            }
        }
    }
}
