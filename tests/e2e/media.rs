//! Tests the media balancer with third-party relays, publishers and viewers. `scripted` covers behavior that those
//! never show.
//!
//! With `--nocapture`, each case prints its longest interruption.

mod certificates;
mod dns;
mod scripted;
mod support;

use std::{
    collections::BTreeSet,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use postroad_cluster::media::view::BalancerReport;
use postroad_test_support::{hosts::Hosts, media_peers, ports::free_port};
use rustix::process::Signal;

use self::support::{MediaSite, Process, RELAYS};

/// The two implementations, identified by the names of their scripts.
const MOQ_NET: &str = "moq_net";
const AIOMOQT: &str = "aio_moqt";

/// The publisher, the viewer, the draft, and their URL scheme, which selects raw QUIC or WebTransport.
type Clients = (&'static str, &'static str, u8, &'static str);

const CLIENTS: [Clients; 4] = [
    (MOQ_NET, MOQ_NET, 18, "moqt"),
    (AIOMOQT, AIOMOQT, 22, "moqt"),
    (AIOMOQT, MOQ_NET, 18, "https"),
    (MOQ_NET, MOQ_NET, 22, "https"),
];

fn peer(stack: &str, arguments: &[&str]) -> Process {
    let mut command = Command::new(media_peers::python().unwrap());
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/media/{stack}.py"))).args(arguments);
    Process::start(&format!("{stack} {}", arguments[..2].join(" ")), command)
}

fn relays<const N: usize>(site: &MediaSite, stack: &str, ports: [u16; N], options: &[&str]) -> [Process; N] {
    let certificate = site.file("certificate");
    let key = site.file("key");
    let relays = ports.map(|port| peer(stack, &[&["relay", &port.to_string(), &certificate, &key], options].concat()));
    for relay in &relays {
        relay.wait_for(if stack == AIOMOQT { "Listening on" } else { "ready" });
    }
    relays
}

fn client(stack: &str, role: &str, scheme: &str, port: u16) -> Process {
    peer(stack, &[role, &format!("{scheme}://127.0.0.1:{port}"), "live/final"])
}

fn is_watched_at(report: &BalancerReport, relay: usize) -> bool {
    report
        .namespaces
        .iter()
        .any(|namespace| namespace.relay.as_str() == RELAYS[relay] && namespace.viewers == 1 && namespace.bytes > 0)
}

/// Takes away a viewer's relay, so that the viewer has to continue on the other relay. Returns the number of lost
/// objects.
fn lose_relay(site: &MediaSite, viewer: &Process, take: impl FnOnce()) -> usize {
    viewer.watch();
    site.until(|report| is_watched_at(report, 0));
    let before = viewer.objects().len() - 1;
    take();
    site.until(|report| is_watched_at(report, 1));
    viewer.watch();
    let last = viewer.objects().last().unwrap().1;
    viewer.watch();
    assert!(!viewer.has_printed("ended") && !viewer.has_printed("goaway"), "the viewer was interrupted");
    let objects = viewer.objects();
    let numbers: BTreeSet<_> = objects.iter().map(|(_, number)| *number).collect();
    let lost = (objects[before].1..last).filter(|number| !numbers.contains(number)).count();
    let silence = objects[before..].windows(2).map(|pair| pair[1].0 - pair[0].0).max().unwrap();
    println!("  silence {silence:.2?}, {lost} objects lost, {} twice", objects.len() - numbers.len());
    let mut seen = BTreeSet::new();
    let repeated: BTreeSet<u64> =
        objects.iter().filter(|(_, number)| !seen.insert(*number)).map(|(_, number)| number / 5).collect();
    assert!(repeated.len() <= 1, "groups besides the interrupted one were received twice: {repeated:?}");
    lost
}

fn matrix(stack: &str, signal: Signal) {
    for clients @ (publisher, viewer, draft, scheme) in CLIENTS.into_iter().filter(|_| media_peers::python().is_some())
    {
        println!("relays {stack}, {signal:?}, clients {clients:?}");
        let site = MediaSite::new();
        let relays = relays(&site, stack, site.relay_ports, &[]);
        let _balancer = site.balancer(&format!("drafts = [{draft}]"));
        let _publisher = client(publisher, "publish", scheme, site.port);
        site.until(|report| report.namespaces.iter().any(|namespace| namespace.publishers == 1));
        lose_relay(&site, &client(viewer, "view", scheme, site.port), || relays[0].signal(signal));
    }
}

// CA-11
// CA-14 is covered by two tests: one third-party relay (here); the other.
#[test]
fn event_survives_loss_of_moq_net_relay() {
    matrix(MOQ_NET, Signal::KILL);
}

// CA-14
#[test]
fn event_survives_loss_of_aiomoqt_relay() {
    matrix(AIOMOQT, Signal::KILL);
}

#[test]
fn event_moves_off_relay_that_sends_goaway() {
    matrix(AIOMOQT, Signal::USR2);
}

// An aiomoqt viewer sends nothing while it receives nothing, so it would wait for 20 s without the reset.
#[test]
fn viewers_of_a_killed_balancer_are_reset_by_the_next_one() {
    let Some(_) = media_peers::python() else { return };
    let site = MediaSite::new();
    let _relays = relays(&site, MOQ_NET, site.relay_ports, &[]);
    let mut balancer = site.balancer("");
    let _publisher = client(MOQ_NET, "publish", "moqt", site.port);
    site.until(|report| report.namespaces.iter().any(|namespace| namespace.publishers == 1));
    let viewers = [(AIOMOQT, "moqt"), (AIOMOQT, "https"), (MOQ_NET, "https")];
    let viewers = viewers.map(|(stack, scheme)| client(stack, "view", scheme, site.port));
    viewers.iter().for_each(Process::watch);
    balancer.kill();
    let killed = Instant::now();
    let _next = site.start_balancer();
    for viewer in &viewers {
        viewer.wait_for("ended");
        println!("a viewer exited after {:?}", killed.elapsed());
    }
    assert!(killed.elapsed() < Duration::from_secs(10), "the viewers exited only after their timeouts");
}

// CA-11: make before break.
#[test]
fn no_object_is_lost_between_meshed_relays() {
    for stack in [AIOMOQT, MOQ_NET].into_iter().filter(|_| media_peers::python().is_some()) {
        println!("meshed relays {stack}");
        let site = MediaSite::new();
        let origin = free_port();
        let _origin = relays(&site, stack, [origin], &[]);
        let publisher = client(stack, "publish", "moqt", origin);
        publisher.wait_for("ready");
        let relays = relays(&site, stack, site.relay_ports, &["--upstream", &format!("moqt://127.0.0.1:{origin}/")]);
        let balancer = site.balancer("");
        let lost = lose_relay(&site, &client(stack, "view", "moqt", site.port), || {
            if stack == AIOMOQT {
                return relays[0].signal(Signal::USR2);
            }
            // This relay cannot be made to send GOAWAY.
            site.write_table("", 1);
            balancer.signal(Signal::HUP);
        });
        assert_eq!(lost, 0);
    }
}

// This relay would announce every event to everyone, and would have no stream left for subscribing.
#[test]
fn an_event_is_found_among_hundreds() {
    let Some(_) = media_peers::python() else { return };
    let site = MediaSite::new();
    let _relays = relays(&site, MOQ_NET, site.relay_ports, &[]);
    let crowd = peer(MOQ_NET, &["crowd", &format!("moqt://127.0.0.1:{}", site.relay_ports[0]), "earlier"]);
    crowd.wait_for("ready");
    let _balancer = site.balancer("");
    let _publisher = client(MOQ_NET, "publish", "moqt", site.port);
    client(MOQ_NET, "view", "moqt", site.port).watch();
}

// CA-10
#[test]
fn fetch_and_track_status_requests_reach_relay() {
    for draft in [18, 22].into_iter().filter(|_| media_peers::python().is_some()) {
        let site = MediaSite::new();
        let _relays = relays(&site, AIOMOQT, site.relay_ports, &[]);
        let _balancer = site.balancer(&format!("drafts = [{draft}]"));
        let client = |role| client(AIOMOQT, role, "moqt", site.port);
        let publisher = client("publish");
        publisher.wait_for("ready");
        let viewer = client("view");
        viewer.watch();
        let asking = client("ask");
        asking.wait_for("status RequestOk");
        asking.wait_for("fetched 9");
        client("join").wait_for("fetched");
    }
}

// CA-12 is covered by two tests: real clients (here); whose health counts.
#[test]
fn clients_are_redirected_to_the_relay_of_their_namespace() {
    let Some(_) = media_peers::python() else { return };
    let site = MediaSite::new();
    let relays = relays(&site, MOQ_NET, site.relay_ports, &[]);
    let balancer = site.balancer("mode = \"redirect\"");
    let _publisher = client(MOQ_NET, "publish", "moqt", site.port);
    client(MOQ_NET, "view", "moqt", site.port).watch();
    site.until(|report| report.totals.redirects >= 2 && report.totals.bytes == 0);
    relays[0].signal(Signal::KILL);
    balancer.wait_for("media relay is down");
    let returned = client(AIOMOQT, "view", "https", site.port);
    returned.wait_for(&format!("this namespace is at 127.0.0.1:{}", site.relay_ports[1]));
}

// CA-5
// CA-13 is covered by three tests: a stale table (here); no relay; a rejection by the relay.
#[test]
fn balancer_without_control_plane_rejects_new_viewers_and_keeps_existing_ones() {
    let Some(_) = media_peers::python() else { return };
    let mut site = MediaSite::new();
    let relays = relays(&site, MOQ_NET, site.relay_ports, &[]);
    site.hosts.init_cluster();
    let port = site.port;
    let certificate = site.file("certificate");
    let key = site.file("key");
    site.hosts.configure(
        1,
        &format!("[media]\nlisten = \"127.0.0.1:{port}\"\ncertificate = {certificate:?}\nkey = {key:?}\n"),
    );
    site.hosts.cli(1, &Hosts::join(&site.hosts.token("node"), "edge")).done();
    let _balancer = site.run(1, "node");
    site.write_table("balancers = [\"edge\"]\nmax_age_seconds = 15", 0);
    site.hosts.cli(0, &format!("media publish {}", site.file("table.toml"))).done();
    site.hosts
        .until(1, "status", |status| status["media"]["age_ms"].is_number() && status["media"]["unavailable"].is_null());
    let _publisher = client(MOQ_NET, "publish", "moqt", port);
    let viewer = client(MOQ_NET, "view", "moqt", port);
    site.hosts.until(0, "media status", |status| status["namespaces"][0]["viewers"] == 1);

    site.hosts.signal(0, Signal::KILL);
    site.hosts.until(1, "status", |status| status["media"]["unavailable"].is_string());
    let late = [AIOMOQT, MOQ_NET].map(|stack| client(stack, "view", "moqt", port));
    late[0].wait_for("ended: 0 stale configuration");
    // This client discards the error text.
    late[1].wait_for("remote error: code=0");
    relays[0].signal(Signal::KILL);
    viewer.watch();
    assert!(!viewer.has_printed("ended"));

    site.hosts.start(0);
    late[1].watch();
}
