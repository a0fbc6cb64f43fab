//! TLS certificates on two ingress nodes, both from files and from Pebble through ACME.

use std::fs;

use postroad_test_support::{
    acme::{AcmeSite, INGRESS, all_show, named},
    wait::eventually,
};
use rustix::process::Signal;

#[test]
fn a_site_gets_its_certificate_from_a_file_or_by_acme() {
    let Some(mut site) = AcmeSite::start(3, 90 * 86_400) else { return };
    let hosts = &site.hosts;
    let names = "--from fra-1=https://shop.test --from par-1=https://shop.test --from par-1=https://a.files.test \
                 --from par-1=https://*.wild.test";
    hosts.cli(0, &format!("{} {names}", site.add_line())).done();

    // No external request is made until an operator agrees.
    let page = hosts.until(1, "certificate list", |page| {
        all_show(named(page, "shop.test"), "missing") && all_show(named(page, "a.files.test"), "file")
    });
    let hint = |name| named(&page, name)["hint"].as_str().unwrap_or_default();
    assert!(hint("shop.test").contains("certificate enable") && hint("a.files.test").is_empty(), "{page}");
    assert!(hint("*.wild.test").contains("http.certificates"), "{page}");
    assert!(site.chain(1, "shop.test").is_err(), "the certificate of another name should not be served");
    hosts.cli(0, "certificate renew shop.test").failed(3, "ACME_IMPOSSIBLE");
    assert_eq!(hosts.cli(0, &site.enable_line()).exit, 2);
    assert!(!site.authority_log().contains("GET /dir"), "{}", site.authority_log());

    hosts.cli(0, &format!("{} --agree-terms", site.enable_line())).done();
    let shown = hosts.until(0, "workload show shop", |shop| all_show(named(shop, "shop.test"), "acme"));
    let shop = named(&shown, "shop.test");
    let expires = shop["expires"].as_u64().unwrap();
    let next = shop["next_attempt"].as_u64().unwrap();
    assert!((29..=30).contains(&((expires - next) / 86_400_000)) && shop["problem"].is_null(), "{shop}");
    for (host, name, trusted) in
        [(1, "shop.test", "roots.pem"), (2, "shop.test", "roots.pem"), (2, "a.files.test", "certificates/wildcard.pem")]
    {
        eventually("the site is served", || site.status(host, name, trusted).unwrap() == "200");
    }
    assert_eq!(site.plain_status(1, "shop.test"), "308");
    assert!(site.authority_log().contains("GET /dir"), "{}", site.authority_log());
    assert_eq!(site.authority_log().matches("Issued certificate").count(), 1, "{}", site.authority_log());
    let metric = format!("http_certificate_expires_timestamp_seconds{{host=\"shop.test\"}} {}", expires / 1_000);
    assert!(site.metrics(1).contains(&metric), "{}", site.metrics(1));
    for (name, reason) in
        [("*.wild.test", "wildcard"), ("a.files.test", "has a certificate file"), ("b.test", "no workload")]
    {
        let refusal = hosts.cli(0, &format!("certificate renew {name}")).failed(3, "ACME_IMPOSSIBLE");
        assert!(refusal.contains(reason), "{refusal}");
    }

    // A link's host names also get certificates, including a name that only redirects.
    let names = "--from fra-1=https://wiki.test --from fra-1=https://www.wiki.test#redirect=https://wiki.test";
    hosts.cli(0, &format!("{} {names}", site.link_line())).done();
    for (name, status) in [("wiki.test", "200"), ("www.wiki.test", "308")] {
        eventually("the link is served", || site.status(1, name, "roots.pem").as_deref() == Ok(status));
    }
    hosts.until(2, "address list", |page| {
        let has = |url: &str, state: &str, source: &str| {
            let mut all = page["addresses"].as_array().unwrap().iter();
            all.any(|address| {
                address["url"] == url && address["state"] == state && address["certificate"]["source"] == source
            })
        };
        has("https://wiki.test", "ok", "acme") && has("https://*.wild.test", "failing", "missing")
    });

    // A node can reload and start without the control plane, and starts despite a broken certificate file.
    let chain = site.chain(1, "shop.test").unwrap();
    site.hosts.signal(0, Signal::KILL);
    site.hosts.cli(1, "node reload").done();
    fs::write(site.hosts.path("certificates/broken.pem"), "half a file").unwrap();
    assert!(site.hosts.cli(2, "config check").text.contains("broken.pem"));
    site.hosts.signal(2, Signal::KILL);
    site.hosts.start(2);
    for host in INGRESS {
        eventually("the same certificate is shown", || site.chain(host, "shop.test").as_ref() == Ok(&chain));
    }
    assert!(site.chain(2, "a.files.test").is_ok());
    for host in 0..3 {
        assert!(!site.hosts.log(host).contains("PRIVATE KEY"), "host {host} logged a key");
    }
}
