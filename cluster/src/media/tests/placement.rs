//! Tests placement by hash, pins and successors.

use proptest::prelude::*;

use super::*;
use crate::media::placement::hash_order;

fn placed(table: &Table, findings: &Findings, text: &str) -> String {
    findings
        .place(table, &namespace(text))
        .map_or_else(String::new, |placement| format!("{}: {placement}", placement.relay))
}

// Balancers of different releases must agree, so these values must never change.
#[test]
fn hash_order_is_stable() {
    let orders = [("", "bgcdheaf"), ("live", "bcfhagde"), (FINAL, "hcdfeagb"), ("a%2Fb/%FF", "dfehacbg")];
    for (key, order) in orders {
        assert_eq!(hash_order(&table(8), &namespace(key)).into_iter().map(Name::as_str).collect::<String>(), order);
    }
}

// This also holds for the namespaces of a relay that is down, and for names that differ by one character.
#[test]
fn namespaces_spread_evenly() {
    for states in ["uu", "uuu", "uuuuuuuu", "uuxuu"] {
        let table = table(states.len());
        let findings = findings(states);
        let active = findings.active(&table);
        let all: Vec<_> =
            events().take(1_000 * active.len()).filter_map(|namespace| findings.place(&table, &namespace)).collect();
        for relay in active {
            let count = all.iter().filter(|placement| placement.relay == *relay).count();
            assert!((900..1_100).contains(&count), "{states}: {relay} has {count}");
        }
    }
}

proptest! {
    // CA-10: they move to the same relays as when that relay is down.
    #[test]
    fn removing_a_relay_moves_only_its_own_namespaces(key in "[a-z]{1,8}/[0-9]{1,4}", states in "u{0,4}xu{1,4}") {
        let whole = table(states.len());
        let down = findings(&states);
        let key = namespace(&key);
        let mut rest = whole.clone();
        rest.relays.retain(|relay, _| !down.health.contains_key(relay));
        let [before, after] = [&whole, &rest].map(|table| findings("").place(table, &key).unwrap().relay);
        prop_assert_eq!(before == after, rest.relays.contains_key(&before));
        prop_assert_eq!(down.place(&whole, &key).unwrap().relay, after);
    }
}

// CA-10
#[test]
fn placement_precedence_is_pin_then_longest_prefix_then_load_then_hash() {
    let mut table = table(3);
    table.pins = [(namespace("tv/one/hd"), name("c"))].into();
    table.prefix_pins = [(namespace("tv"), name("a")), (namespace("tv/one"), name("b"))].into();
    let overflow = [(namespace("tv/one"), name("a")), (namespace("live/semi"), name("b"))].into();
    let loaded = Findings { overflow, ..Findings::default() };
    for (text, expected) in [
        ("tv/one/hd", "c: by its pin"),
        ("tv/one/hd/audio", "b: by the pin of the prefix tv/one"),
        ("tv/ones", "a: by the pin of the prefix tv"),
        ("live/semi/hd", "b: by the bound on load"),
        ("live/final/hd", "c: by the hash of live/final"),
    ] {
        assert_eq!(placed(&table, &loaded, text), expected);
    }
    assert_eq!(placed(&table, &findings("uux"), "tv/one/hd"), "b: c is down; next by the pin of the prefix tv/one");
}

// A publisher that announces a prefix at only one relay must find all of its viewers there.
#[test]
fn a_prefix_is_split_if_namespaces_below_it_are_elsewhere() {
    let pin = |text| [(namespace(text), name("a"))].into();
    let pinned = |text| [Table { prefix_pins: pin(text), ..table(3) }, Table { pins: pin(text), ..table(3) }];
    for table in ["tv", "live/final/hd", FINAL, "live"].into_iter().flat_map(pinned) {
        let relay = |text| findings("").place(&table, &namespace(text)).unwrap().relay;
        for prefix in ["live", FINAL] {
            let is_apart = relay(prefix) != relay("live/final/hd") && !table.pins.contains_key(&namespace(prefix));
            assert_eq!(table.splits(&namespace(prefix)), is_apart, "{prefix}: {table:?}");
        }
    }
}

#[test]
fn only_the_healthiest_relays_get_namespaces() {
    for (states, relay) in [("uuu", "c"), ("uur", "a"), ("grx", "b"), ("gxx", "a"), ("ggg", "c"), ("xxx", "")] {
        assert_eq!(placed(&table(3), &findings(states), FINAL).split(':').next(), Some(relay), "{states}");
    }
    let mut drained = table(3);
    spec(&mut drained, "c").drain = true;
    assert_eq!(placed(&drained, &findings(""), FINAL), "a: c is draining; next by the hash of live/final");
}

#[test]
fn a_successor_counts_only_if_it_is_active() {
    let cases = [
        ("uug", "b", "b"),
        ("uux", "b", "b"),
        ("uxg", "b", "a"),
        ("ugg", "b", "a"),
        ("uug", "c", "a"),
        ("uug", "z", "a"),
    ];
    for (states, successor, relay) in cases {
        let mut findings = findings(states);
        findings.health.get_mut(&name("c")).unwrap().successor = Some(name(successor));
        assert!(placed(&table(3), &findings, FINAL).starts_with(relay), "{states} with {successor}");
    }
}
