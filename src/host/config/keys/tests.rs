//! Tests the rules that every configuration key must follow.

use super::{
    host::is_host_port,
    kind::{is_mail_address, is_url},
    *,
};

#[test]
fn defaults_and_examples_pass_validation() {
    for key in KEYS {
        for text in key.default.into_iter().chain([key.example]) {
            assert!(key.kind.check_text(text).is_ok(), "{} = {text}", key.path());
        }
        assert!(key.summary.ends_with('.') && !key.reason.ends_with('.'), "{}", key.path());
    }
}

#[test]
fn validates_host_and_port() {
    for good in ["a:1", "relay-1.example.com:65535", "10.0.0.1:9443", "[2001:db8::1]:9443"] {
        assert!(is_host_port(good), "{good}");
    }
    for bad in ["a", "a:", ":1", "a:0", "a:65536", "a:+1", "2001:db8::1:9443", "[x]:1", "a b:1", "a..b:1", "http://a:1"]
    {
        assert!(!is_host_port(bad), "{bad}");
    }
}

#[test]
fn rejects_impossible_hosts_with_a_reason() {
    for (hosts, reason) in [
        (&["127.0.0.256", "10.1", "10.0.0.1.5", "010.0.0.1", "2130706433", "db.5"][..], "four numbers"),
        (&["0.0.0.0", "[::]", "[::ffff:0.0.0.0]"], "for listening"),
        (&["224.0.0.1", "255.255.255.255", "[ff02::1]"], "multicast or broadcast"),
        (&["-a", "a-.example.com"], "must be HOST:PORT"),
    ] {
        for host in hosts {
            let wrong = Kind::HostPort.check_text(&format!("{host}:9443")).unwrap_err();
            assert!(wrong.contains(reason), "{host}: {wrong}");
        }
    }
    for bad in ["http://127.0.0.256/x", "http://a:65536", "http://kim:pass#word@a", "http://[x]/"] {
        assert!(!is_url(bad, &["http"]), "{bad}");
    }
}

#[test]
fn normalizes_alternative_value_spellings() {
    const SWITCH: Kind = Kind::Choice(&["on", "off"]);
    for (kind, written, meant) in [
        (SWITCH, "True", "on"),
        (SWITCH, "no", "off"),
        (Kind::Choice(&["human", "json"]), "JSON\r", "json"),
        (Kind::Flag, "ON", "true"),
        (Kind::Number { min: 1, max: 9 }, " 7 ", "7"),
        (Kind::HostPort, "\u{a0}relay.example.com.:9443", "relay.example.com:9443"),
        (Kind::OwnPeer, "0.0.0.0:5432", "127.0.0.1:5432"),
        (Kind::OwnPeer, " [::]:5432", "[::1]:5432"),
        (Kind::HostPort, "1password.3com:1", "1password.3com:1"),
        (Kind::DnsName, "fleet.example.com.", "fleet.example.com"),
        (Kind::Url(&["https"]), "HTTPS://example.com./A ", "https://example.com./A"),
        (Kind::Sources, "10.0.0.7, ", "10.0.0.7"),
        (Kind::Secret, " Hush ", " Hush "),
        (Kind::Path, "a/~/b", "a/~/b"),
    ] {
        assert_eq!(kind.check_text(written).map(|value| value.to_string()).as_deref(), Ok(meant), "{written:?}");
    }
    assert!(Kind::Choice(&["human", "json"]).check_text("true").is_err() && SWITCH.check_text("2").is_err());
}

#[test]
fn zones_are_dns_names() {
    for good in ["fleet.example.com", "fleet", "a-1.b_2"] {
        assert!(Kind::DnsName.check_text(good).is_ok(), "{good}");
    }
    for bad in ["", ".", "a..b", "a..", "a b", "10.0.0.7", "a:53", &"a.".repeat(95)] {
        assert!(Kind::DnsName.check_text(bad).is_err(), "{bad}");
    }
}

#[test]
fn urls_and_email_addresses_require_a_host() {
    for good in ["https://example.com", "http://[::1]:9093/a?b=c", "https://kim:secret@example.com/x"] {
        assert!(is_url(good, &["https", "http"]), "{good}");
    }
    for bad in
        ["example.com", "ftp://example.com", "https://", "https:///x", "https://kim@/x", "https://a b", "https://é"]
    {
        assert!(!is_url(bad, &["https", "http"]), "{bad}");
    }
    assert!(is_mail_address("kim+ops@example.com"));
    for bad in ["kim", "@example.com", "kim@", "kim@a@b", "kim @example.com", "Kim <kim@example.com>"] {
        assert!(!is_mail_address(bad), "{bad}");
    }
}

#[test]
fn closest_match_suggests_only_similar_words() {
    let words = ["flow_wait_seconds", "format", "level"];
    assert_eq!(closest_match("flow_wait_second", words), Some("flow_wait_seconds"));
    assert_eq!(closest_match("lvel", words), Some("level"));
    assert_eq!(closest_match("Format", words), Some("format"));
    assert_eq!(closest_match("flow_wait", words), Some("flow_wait_seconds"));
    assert_eq!(closest_match("colour", words), None);
}
