//! Tests ACME certificates over time: renewals, a CA outage, a wrong DNS record, and a leader that dies.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    acme::{AcmeSite, INGRESS, all_show, named},
    clients::eventually,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const SHOP: &str = "shop.test";

/// Longer than the time for which one order blocks the next, including the backoff after it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(4);

/// Waits until a host's entry for `name` satisfies `wanted`.
#[track_caller]
fn until(site: &AcmeSite, host: usize, name: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = site.hosts.cli(host, "certificate list");
        let known = named(&output.json["data"], name);
        if !known.is_null() && wanted(known) {
            return known.clone();
        }
        assert!(Instant::now() < deadline, "{}\n{}\n{}", output.text, site.hosts.log(host), site.authority_log());
        sleep(Duration::from_millis(200));
    }
}

/// Waits until all of the shop's nodes present a newer certificate than `before`, and verifies it as a client would.
#[track_caller]
fn next_certificate(site: &AcmeSite, host: usize, before: &Value) -> Value {
    let is_later = |shop: &Value| shop["expires"].as_u64() > before["expires"].as_u64();
    let shop = until(site, host, SHOP, |shop| all_show(shop, "acme") && is_later(shop));
    eventually("a client accepts the certificate", || {
        (site.status(1, SHOP, "roots.pem").as_deref() == Ok("200")).then_some(())
    });
    // Expiry times are in whole seconds, and the next certificate must be distinguishable from this one.
    sleep(Duration::from_secs(1));
    shop
}

/// Makes the control node write its alerts to a file, and returns the path.
fn record_alerts(site: &AcmeSite) -> PathBuf {
    let program = site.hosts.path("notify");
    let sent = site.hosts.path("notified");
    fs::write(&program, format!("#!/bin/sh\nread -r json\necho \"$json\" >> {}\n", sent.display())).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o700)).unwrap();
    let alert = format!("[alert]\ncommand = \"{}\"\nbegins_after_seconds = 1\n", program.display());
    site.hosts.configure(0, &format!("[workload]\nrun = \"on\"\n{alert}"));
    site.hosts.cli(0, "node reload").done();
    sent
}

fn serve_shop(site: &AcmeSite) -> Value {
    site.enable();
    site.hosts.cli(0, &site.add_line()).done();
    site.hosts.cli(0, "workload set shop --from fra-1=https://shop.test --from par-1=https://shop.test").done();
    next_certificate(site, 0, &Value::Null)
}

#[test]
fn certificates_renew_through_either_node_and_survive_ca_outage() {
    let Some(mut site) = AcmeSite::start(3, 60) else { return };
    let alerts = record_alerts(&site);
    let began = Instant::now();
    let mut shop = serve_shop(&site);
    let has_answered = |site: &AcmeSite, host| site.hosts.log(host).contains("/.well-known/acme-challenge/");
    eventually("fra-1 has logged its response", || has_answered(&site, 1).then_some(()));
    site.resolve(SHOP, 2);
    shop = next_certificate(&site, 0, &shop);
    // On a slow machine, that order may have started before the DNS record changed.
    if !has_answered(&site, 2) {
        next_certificate(&site, 0, &shop);
    }
    assert!(has_answered(&site, 2), "par-1 answered no challenge: {}", site.hosts.log(2));

    site.pebble = None;
    let is_absent =
        |shop: &Value| shop["last_error"].as_str().is_some_and(|error| error.contains("could not reach the CA"));
    let failed = until(&site, 0, SHOP, |shop| is_absent(shop) && all_show(shop, "acme"));
    assert!(failed["problem"].is_string(), "{failed}");
    let chain = site.chain(1, SHOP).unwrap();
    until(&site, 0, SHOP, |shop| shop["failures"].as_u64() > failed["failures"].as_u64());
    eventually("an alert is sent", || {
        fs::read_to_string(&alerts).ok().filter(|sent| sent.contains("could not reach the CA"))
    });
    assert_eq!(
        INGRESS.map(|host| site.chain(host, SHOP).unwrap() == chain),
        [true; 2],
        "the old certificate should stay in use"
    );
    site.start_authority();
    let renewed = next_certificate(&site, 0, &failed);
    assert!(renewed["failures"] == 0 && renewed["last_error"].is_null(), "{renewed}");
    // A renewal is due after half of the lifetime, regardless of how many nodes serve the name.
    let log = site.authority_log();
    let seconds = began.elapsed().as_secs();
    assert!(log.matches("Issued certificate").count() as u64 <= 1 + seconds / 20, "in {seconds} s: {log}");
}

#[test]
fn the_leader_gets_a_certificate_for_itself() {
    let Some(site) = AcmeSite::start(3, 86_400) else { return };
    site.open_ingress(0);
    site.resolve(SHOP, 0);
    site.enable();
    site.hosts.cli(0, &format!("{} --from ams-1=https://shop.test", site.add_line())).done();
    until(&site, 0, SHOP, |shop| all_show(shop, "acme"));
    eventually("the site is served", || (site.status(0, SHOP, "roots.pem").as_deref() == Ok("200")).then_some(()));
    let chain = site.chain(0, SHOP);
    site.hosts.cli(0, "node reload").done();
    assert_eq!(site.chain(0, SHOP), chain);
}

#[test]
fn corrupt_certificate_file_is_reported_and_triggers_no_new_order() {
    let Some(mut site) = AcmeSite::start(3, 86_400) else { return };
    site.enable();
    site.hosts.cli(0, &format!("{} --from fra-1=https://a.files.test", site.add_line())).done();
    until(&site, 0, "a.files.test", |known| all_show(known, "file"));
    let file = site.hosts.path("certificates/wildcard.pem");
    fs::write(&file, "half a file").unwrap();
    site.hosts.signal(1, Signal::KILL);
    site.hosts.start(1);
    let known = until(&site, 0, "a.files.test", |known| all_show(known, "missing"));
    assert!(known["problem"].as_str().is_some_and(|problem| problem.contains("unusable")), "{known}");
    eventually("the list shows the file", || {
        site.hosts.cli(2, "certificate list").text.contains("wildcard.pem").then_some(())
    });
    assert!(!site.authority_log().contains("GET /dir"), "{}", site.authority_log());
    fs::remove_file(file).unwrap();
    site.hosts.cli(1, "node reload").done();
    until(&site, 0, "a.files.test", |known| all_show(known, "acme"));
}

#[test]
fn bad_nonces_are_retried_immediately_and_dead_node_in_dns_is_reported() {
    let Some(mut site) = AcmeSite::start(3, 86_400) else { return };
    site.start_authority_refusing(100);
    let addresses = "--from fra-1=https://shop.test --from par-1=https://shop.test";
    site.hosts.cli(0, &format!("{} {addresses}", site.add_line())).done();
    site.enable();
    let has = |shop: &Value, words: &str| shop["problem"].as_str().is_some_and(|problem| problem.contains(words));
    let shop = until(&site, 0, "shop.test", |shop| has(shop, "badNonce"));
    let tries = site.authority_log().matches("POST /sign-me-up").count() as u64;
    assert!(tries >= 27 && shop["hint"].as_str().unwrap().contains("is on its side"), "{tries} tries: {shop}");

    site.hosts.signal(2, Signal::KILL);
    site.resolve("shop.test", 2);
    site.start_authority();
    until(&site, 0, "shop.test", |shop| has(shop, "par-1 did not confirm the challenge"));
}

#[test]
fn wrong_dns_record_is_explained_and_key_of_stolen_host_is_rotated() {
    let Some(site) = AcmeSite::start(3, 86_400) else { return };
    let first = serve_shop(&site);
    let before = site.hosts.cli(0, "certificate list").done()["now"].as_u64().unwrap();
    // Nothing listens at the address of the first host.
    site.resolve("blog.test", 0);
    let addresses = "--from fra-1=https://shop.test --from fra-1=https://blog.test --from par-1=https://shop.test";
    site.hosts.cli(0, &format!("workload set shop {addresses}")).done();
    let is_explained =
        |blog: &Value| blog["problem"].as_str().is_some_and(|problem| problem.contains("of type connection"));
    let blog = until(&site, 0, "blog.test", |blog| is_explained(blog) && blog["next_attempt"].is_u64());
    assert!(blog["next_attempt"].as_u64() >= Some(before + 120_000), "after {before}: {blog}");
    site.resolve("blog.test", 1);
    site.hosts.cli(0, "certificate renew blog.test").done();
    until(&site, 0, "blog.test", |blog| all_show(blog, "acme"));
    assert!(site.chain(2, "blog.test").is_err(), "par-1 should not serve that name");

    let removal = site.hosts.cli(0, "node remove par-1 --force --yes").done().to_string();
    assert!(removal.contains(r#""certificates":["shop.test"]"#), "{removal}");
    next_certificate(&site, 0, &first);
}

#[test]
fn new_leader_takes_over_order_and_node_removal_rotates_acme_account() {
    let Some(mut site) = AcmeSite::start(5, 86_400) else { return };
    let controls = [(0, "ams-1"), (3, "lon-1"), (4, "mad-1")];
    for (host, name) in controls.into_iter().skip(1) {
        site.hosts.join_control(host, name);
        site.hosts.promote(host, name).done();
    }
    let first = serve_shop(&site);
    let pebble = Pid::from_child(&site.pebble.as_ref().unwrap().0);
    kill_process(pebble, Signal::STOP).unwrap();
    site.hosts.cli(0, "certificate renew shop.test").done();
    let running = until(&site, 0, SHOP, |shop| shop["ordered_by"].is_string());
    let (dead, name) = controls.into_iter().find(|(_, name)| running["ordered_by"] == *name).unwrap();
    site.hosts.signal(dead, Signal::KILL);
    kill_process(pebble, Signal::CONT).unwrap();
    let alive = if dead == 0 { 3 } else { 0 };
    let second = next_certificate(&site, alive, &first);
    let log = site.authority_log();
    assert_eq!(log.matches("Issued certificate").count(), 2, "{log}");
    assert!(log.contains("now 1 accounts") && !log.contains("now 2 accounts"), "the account should be shared: {log}");

    site.hosts.cli(alive, &format!("node remove {name} --force --yes")).done();
    next_certificate(&site, alive, &second);
    let logs = controls.map(|(host, _)| site.hosts.log(host)).concat();
    assert!(logs.contains("the previous ACME account was deactivated"), "{logs}");
    assert!(site.authority_log().contains("now 2 accounts"), "{}", site.authority_log());
}
