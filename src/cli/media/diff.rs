//! Describes the differences between two versions of the media table, and the namespaces that move as a result.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::types::MediaVersion;
use postroad_cluster::{
    id::Name,
    media::{
        namespace::Namespace,
        placement::Findings,
        table::{RelaySpec, Table},
        view::NamespaceLoad,
    },
};
use postroad_host::config::media::table::{relay_settings, settings};
use serde::Serialize;

/// Returns one line for each difference between two tables.
pub(super) fn table_changes(old: &Table, new: &Table) -> Vec<String> {
    let keys = settings(old).into_iter().zip(settings(new));
    let mut lines: Vec<_> =
        keys.filter_map(|((key, old), (_, new))| changed(key, &old.to_string(), &new.to_string())).collect();
    lines.extend(pairs(&old.relays, &new.relays).flat_map(|(name, old, new)| relay(name, old, new)));
    lines.extend(placed("the pin for", &old.pins, &new.pins));
    lines.extend(placed("the pin for prefix", &old.prefix_pins, &new.prefix_pins));
    lines
}

/// Like [`table_changes`], followed by the differences in health and load.
pub(super) fn changes(before: &MediaVersion, after: &MediaVersion) -> Vec<String> {
    let mut lines = table_changes(&before.table, &after.table);
    let old = &before.findings;
    let new = &after.findings;
    for name in after.table.relays.keys() {
        lines.extend(changed(&format!("media relay {name}"), &health(old, name), &health(new, name)));
    }
    lines.extend(placed("the media relay chosen by the load limit", &old.overflow, &new.overflow));
    lines
}

fn changed(what: &str, old: &str, new: &str) -> Option<String> {
    (old != new).then(|| format!("{what} is {new}, was {old}"))
}

/// Iterates over the union of two maps' keys, with the value from each map.
fn pairs<'a, K: Ord, V>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    keys.into_iter().map(|key| (key, old.get(key), new.get(key)))
}

fn or_unset(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "not set".to_owned(), |value| value.to_string())
}

fn relay(name: &Name, old: Option<&RelaySpec>, new: Option<&RelaySpec>) -> Vec<String> {
    let Some(new) = new else { return vec![format!("media relay {name} removed")] };
    let Some(old) = old else {
        let set = relay_settings(new).into_iter().filter_map(|(key, value)| Some(format!("{key} {}", value?)));
        return vec![format!("media relay {name} added: {}", set.collect::<Vec<_>>().join(", "))];
    };
    let keys = relay_settings(old).into_iter().zip(relay_settings(new));
    keys.filter_map(|((key, old), (_, new))| {
        changed(&format!("media relay {name}: {key}"), &or_unset(old), &or_unset(new))
    })
    .collect()
}

fn placed(what: &str, old: &BTreeMap<Namespace, Name>, new: &BTreeMap<Namespace, Name>) -> Vec<String> {
    let line = |(namespace, old, new)| changed(&format!("{what} {namespace}"), &or_unset(old), &or_unset(new));
    pairs(old, new).filter_map(line).collect()
}

fn health(findings: &Findings, relay: &Name) -> String {
    match (findings.health.get(relay), findings.lost_by.get(relay)) {
        (Some(health), _) => {
            let successor = health.successor.as_ref().map_or_default(|successor| format!(" in favor of {successor}"));
            format!("{}{successor} ({})", health.state, health.reason)
        }
        (None, Some(by)) => format!("up (not for {})", by.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")),
        (None, None) => "up".to_owned(),
    }
}

/// An active namespace that moves to another relay.
#[derive(Debug, Serialize)]
pub(super) struct Move {
    pub(super) namespace: Namespace,
    pub(super) from: Name,
    /// `None` if all relays are down.
    pub(super) to: Option<Name>,
    pub(super) viewers: u32,
    pub(super) reason: String,
}

/// Returns the active namespaces that the two versions place on different relays.
pub(super) fn moves(before: &MediaVersion, after: &MediaVersion, in_use: &[NamespaceLoad]) -> Vec<Move> {
    // A prefix that is announced at all relays does not move.
    let placed = in_use.iter().filter(|load| load.viewers > 0 || !after.table.splits(&load.namespace));
    let moved = placed.filter_map(|load| {
        let [old, new] = [before, after].map(|published| published.findings.place(&published.table, &load.namespace));
        let reason = new.as_ref().map_or_else(|| "all media relays are down".to_owned(), ToString::to_string);
        let [old, to] = [old, new].map(|placement| placement.map(|placement| placement.relay));
        let namespace = load.namespace.clone();
        let from = load.relay.clone();
        (to != old && to.as_ref() != Some(&from)).then_some(Move { namespace, from, to, viewers: load.viewers, reason })
    });
    moved.collect()
}

#[cfg(test)]
mod tests {
    use postroad_cluster::media::placement::{RelayHealth, RelayState};

    use super::*;
    use postroad_host::config::media::table::parse;

    fn version(rest: &str) -> MediaVersion {
        let text = format!("relays.a.address = 'a:1'\nrelays.b.address = 'b:1'\nprefix_pins.live = 'a'\n{rest}");
        MediaVersion { table: parse("media.toml".as_ref(), &text).unwrap(), ..MediaVersion::default() }
    }

    #[test]
    fn diff_covers_table_and_findings() {
        let before = version("relays.c.address = 'c:1'");
        let mut after = version("hash_fields = 1\nrelays.a.drain = true\nrelays.d.address = 'd:1'\npins.news = 'b'");
        let down = RelayHealth { state: RelayState::Down, reason: "no answer".to_owned(), successor: None };
        after.findings.health.insert("b".parse().unwrap(), down);
        let expected = [
            "hash_fields is 1, was 2",
            "media relay a: drain is true, was not set",
            "media relay c removed",
            "media relay d added: address \"d:1\"",
            "the pin for news is b, was not set",
            "media relay b is down (no answer), was up",
        ];
        assert_eq!(changes(&before, &after), expected);
        assert_eq!(changes(&after, &after), [""; 0]);
    }

    #[test]
    fn only_reassigned_namespaces_are_listed_as_moves() {
        let in_use = ["live/final", "live/heat"].map(|namespace| NamespaceLoad {
            namespace: namespace.parse().unwrap(),
            relay: "a".parse().unwrap(),
            reason: String::new(),
            viewers: 3,
            subscriptions: 6,
            publishers: 1,
            bytes: 0,
        });
        let moved = moves(&version(""), &version("pins.'live/final' = 'b'"), &in_use);
        let expected = serde_json::json!([
            { "namespace": "live/final", "from": "a", "to": "b", "viewers": 3, "reason": "by its pin" }
        ]);
        assert_eq!(serde_json::json!(moved), expected);
    }
}
