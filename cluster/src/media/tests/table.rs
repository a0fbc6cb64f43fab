//! Tests the text form of namespaces and the validation of tables.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::media::limits::{BALANCERS_MAX, FIELDS_MAX, NAMESPACE_BYTES_MAX, PINS_MAX};

#[test]
fn namespaces_are_normalized_and_validated() {
    for (text, expected) in [("", ""), ("live/", "live"), ("%6cive/a%2fb", "live/a%2Fb"), ("ü \n", "%C3%BC%20%0A")] {
        assert_eq!(namespace(text).as_str(), expected);
    }
    assert_eq!(namespace(&"a/".repeat(FIELDS_MAX)).field_count(), FIELDS_MAX);
    for text in ["/", "/live", "a//b", "100%", "%4", "%zz", "%+1", &"a/".repeat(FIELDS_MAX + 1)] {
        assert!(text.parse::<Namespace>().is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn namespace_fields_round_trip_through_text(fields in vec(vec(any::<u8>(), 1..20), 0..5), kept in 0..6_usize) {
        let whole = Namespace::from_fields(&fields).unwrap();
        prop_assert!(whole.as_str().bytes().all(|byte| byte.is_ascii_graphic()));
        prop_assert_eq!(&namespace(whole.as_str()), &whole);
        prop_assert_eq!(whole.field_count(), fields.len());
        prop_assert_eq!(Ok(whole.prefix(kept)), Namespace::from_fields(&fields[..kept.min(fields.len())]));
    }

    #[test]
    fn prefix_matches_only_complete_fields(whole in vec("[a/]{1,2}", 0..4), prefix in vec("[a/]{1,2}", 0..3)) {
        let of = |fields: &[String]| Namespace::from_fields(fields).unwrap();
        prop_assert_eq!(of(&whole).starts_with(&of(&prefix)), whole.starts_with(&prefix));
    }
}

#[test]
fn each_error_of_a_table_names_its_key() {
    type Case = (&'static str, fn(&mut Table));
    let cases: &[Case] = &[
        ("drafts", |table| table.drafts.clear()),
        ("drafts", |table| table.drafts = vec![18, 18]),
        ("drafts", |table| table.drafts = vec![22, 14]),
        ("hash_fields", |table| table.hash_fields = 0),
        ("hash_fields", |table| table.hash_fields = 33),
        ("max_age_seconds", |table| table.max_age_seconds = 4),
        ("load_max_percent", |table| table.load_max_percent = 100),
        ("balancers", |table| table.balancers = (0..=BALANCERS_MAX as u64).map(balancer).collect()),
        ("relays:", |table| table.relays.clear()),
        ("relays.a.address", |table| spec(table, "a").address = "a.example".into()),
        ("relays.b.address", |table| spec(table, "b").address = "a.example:443".into()),
        ("relays.a.public_address", |table| spec(table, "a").public_address = Some("https://a.example".into())),
        ("relays.a.server_name", |table| spec(table, "a").server_name = Some("no name".into())),
        ("relays.a.fingerprint", |table| spec(table, "a").fingerprint = Some("a".repeat(63))),
        ("relays.a.fingerprint", |table| spec(table, "a").fingerprint = Some("g".repeat(64))),
        ("pins:", |table| table.pins = events().take(PINS_MAX + 1).map(|pin| (pin, name("a"))).collect()),
        ("pins.live/final", |table| table.pins = [(namespace(FINAL), name("z"))].into()),
        ("pins.xx", |table| table.pins = [(namespace(&"x".repeat(NAMESPACE_BYTES_MAX + 1)), name("a"))].into()),
        ("prefix_pins.:", |table| table.prefix_pins = [(namespace(""), name("a"))].into()),
    ];
    assert_eq!(table(3).errors(), []);
    for (key, spoil) in cases {
        let mut table = table(3);
        spoil(&mut table);
        let errors = table.errors();
        assert!(matches!(&errors[..], [error] if error.to_string().starts_with(key)), "{key}: {errors:?}");
    }
}
