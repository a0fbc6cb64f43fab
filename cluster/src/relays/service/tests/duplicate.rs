//! Tests which of two machines gets a node's session, and when the relay reports both.

use core::{net::SocketAddr, time::Duration};

use super::{Fixture, TARGET, hello, policy};
use crate::relays::{
    service::{Event, GrantVerification},
    wire::session::NodeResponse,
};

/// Returns the address of a process. `a` and `A` are different processes at the same IP address.
fn address(process: char) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, process.to_ascii_lowercase() as u8], process as u16))
}

/// Runs a script of these steps, and returns the reported processes:
///
/// - `a+2.1`: process `a` is welcomed with boot count 2 and session 1. `a-2.1` expects a rejection.
/// - `ping`: a second passes, and the session is active.
/// - `30s`: this time passes without activity.
/// - `close`: the session ends.
fn run(script: &str) -> String {
    let mut fixture = Fixture::bare();
    fixture.on(policy(7, &[(1, 1, 2, 3)]));
    for (connection, step) in (1..).zip(script.split(' ')) {
        let current = fixture.relay.sessions.get(&TARGET).copied().unwrap_or_default();
        if step == "ping" {
            fixture.wait(1_000);
            fixture.hear(&[current]);
        } else if step == "close" {
            fixture.on(Event::Disconnected { connection: current, reason: String::new() });
        } else if let Some(seconds) = step.strip_suffix('s') {
            fixture.now = fixture.now.saturating_add(Duration::from_secs(seconds.parse().unwrap()));
        } else {
            let (boots, count) = step[2..].split_once('.').unwrap();
            let session = (boots.parse::<u64>().unwrap() << 32) + count.parse::<u64>().unwrap();
            fixture.connect(connection, TARGET);
            fixture.on(Event::Address { connection, address: address(step.chars().next().unwrap()) });
            let responses = Fixture::responses(fixture.ask(connection, hello(session), GrantVerification::Absent));
            let is_welcomed = matches!(responses[..], [NodeResponse::Welcome { .. }]);
            assert_eq!(is_welcomed, step.contains('+'), "{step} in {script}: {responses:?}");
        }
    }
    assert_eq!(fixture.relay.origins.len(), fixture.relay.connections.len(), "{script}");
    let reported = fixture.relay.duplicate_nodes(fixture.now);
    let both = reported.values().flat_map(|machines| [machines.first, machines.second]);
    both.map(|address| char::from(address.port() as u8)).collect()
}

#[test]
fn first_machine_keeps_the_session_and_both_are_reported() {
    for (case, script, reported) in [
        ("a recent snapshot", "a+1.1 b+2.1 a+1.2 b-2.2 b-3.1", "ab"),
        ("equal boot counts", "a+2.1 b-2.1 b+2.2 a+2.2 b-2.3 b-2.4", "ab"),
        ("an old snapshot", "a+5.1 b-2.1 ping b-2.2 ping b-2.3 b-9.1", "ab"),
        ("a second copy", "a+1.1 b+2.1 a+1.2 c+2.1 a+1.3 b-2.2 c-2.2", "ac"),
        ("the first crashes", "a+1.1 b+2.1 a+1.2 A+2.1 b-2.2", "Ab"),
        ("the first restarts", "a+1.1 b+2.1 a+1.2 close 10s b-2.2 A+2.1 b-2.3", "Ab"),
        ("the first reboots", "a+1.1 b+3.1 a+1.2 close 15s b+3.2 60s A+2.1 b-3.3", "Ab"),
        ("the first changes its address", "a+1.1 b+2.1 a+1.2 c+1.3 b-2.2", "cb"),
        ("the first restarts at a new address", "a+1.1 b+3.1 a+1.2 close c+2.1 b-3.2", "cb"),
        ("the first reboots at a new address", "a+1.1 b+3.1 a+1.2 close 15s b+3.2 c+2.1 b-3.3", "cb"),
        ("the first is gone", "a+1.1 b+2.1 a+1.2 close 15s b+2.2 close B+3.1 b+4.1 30s", ""),
        ("the first returns too late", "a+1.1 b+3.1 a+1.2 close 15s b+3.2 600s A-2.1", ""),
        ("the copy is gone", "a+1.1 b+2.1 a+1.2 b-2.2 45s", ""),
        ("one IP address", "a+1.1 A+2.1 a-1.2 ping a-1.3 ping a-1.4", "Aa"),
    ] {
        assert_eq!(run(script), reported, "{case}");
    }
}

#[test]
fn single_machine_is_neither_delayed_nor_reported() {
    for (case, script) in [
        ("restarts", "a+1.1 A+2.1 a+3.1 A+4.1"),
        ("a moved disk", "a+1.1 b+2.1 ping c+3.1 ping a+4.1"),
        ("a changing address", "a+1.1 b+1.2 ping a+1.3 ping b+1.4"),
        ("a rollback", "a+5.1 b-2.1 1s b-2.2 1s b-2.3 1s b-2.4 close b+2.5"),
        ("late hellos", "a+1.1 a+1.9 a-1.2 ping a-1.3 ping a-1.4"),
    ] {
        assert_eq!(run(script), "", "{case}");
    }
}

#[test]
fn late_hello_from_an_earlier_connection_does_not_regain_the_session() {
    let mut fixture = Fixture::bare();
    fixture.on(policy(7, &[(1, 1, 2, 3)]));
    for (connection, process) in [(1, 'a'), (2, 'a'), (3, 'b')] {
        fixture.connect(connection, TARGET);
        fixture.on(Event::Address { connection, address: address(process) });
    }
    for (connection, session) in [(1, 1), (3, 3), (2, 2)] {
        fixture.ask(connection, hello(session), GrantVerification::Absent);
    }
    assert_eq!(fixture.relay.sessions[&TARGET], 3);
    assert!(fixture.relay.duplicate_nodes(fixture.now).is_empty());
}
