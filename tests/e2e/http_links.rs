//! Tests a service that Postroad does not run and that is published through a link, until a workload takes over its
//! address.

use std::{
    fs,
    process::{Command, Stdio},
    thread,
};

use postroad_test_support::{
    acme::Process,
    hosts::Hosts,
    ports::free_port,
    site::{CurlResponse, IngressSite, curl},
    wait::eventually,
};
use serde_json::Value;

const PAGE: &str = "<h1>Back soon</h1>";

/// Starts ams-1, which is an ingress, and db-1, which is not. The link `wiki` points to the returned port on db-1.
fn published() -> Option<(IngressSite, u16)> {
    let hosts = Hosts::new(2);
    let port = free_port();
    let pages = hosts.path("pages");
    fs::create_dir(&pages).unwrap();
    fs::write(pages.join("wiki.html"), PAGE).unwrap();
    let mut site = IngressSite::start_on(hosts, &format!("error_pages = \"{}\"", pages.display()))?;
    site.hosts.join_as(1, "db-1", "node");
    site.hosts.cli(0, &format!("link add wiki --from ams-1=http://wiki.test --to db-1=127.0.0.1:{port}")).done();
    Some((site, port))
}

fn serve(site: &IngressSite, port: u16) -> Process {
    let mut command = Command::new(site.hosts.path("server"));
    Process(command.env("PORT", port.to_string()).stderr(Stdio::null()).spawn().unwrap())
}

fn ask(site: &IngressSite, line: &str) -> CurlResponse {
    CurlResponse::read(&mut site.send(1, format!("{line} HTTP/1.1\r\nHost: wiki.test\r\nContent-Length: 0\r\n\r\n")))
}

/// Waits until the address in the worst state has this state and reason.
#[track_caller]
fn listed(site: &IngressSite, state: &str, why: &str) -> Value {
    let fits = |address: &Value| address["state"] == state && address["why"].as_str().unwrap().contains(why);
    site.hosts.until(1, "address list", |page| fits(&page["addresses"][0]))["addresses"][0].take()
}

#[test]
fn link_serves_custom_error_page_until_service_runs() {
    let Some((site, port)) = published() else { return };
    listed(&site, "failing", "target was not reached");
    for response in [ask(&site, "POST /"), ask(&site, "GET /")] {
        assert!(response.status() == 503 && response.0.ends_with(PAGE), "{response:?}");
        let headers = ["content-type", "cache-control", "retry-after"].map(|name| response.header(name).concat());
        assert_eq!(headers, ["text/html; charset=utf-8", "no-store", "2"]);
    }
    eventually("the log reports the earlier timeout", || site.hosts.log(0).contains("an earlier request timed out"));

    let _service = serve(&site, port);
    listed(&site, "ok", "");
    fs::write(site.hosts.path("large"), vec![b'x'; 8 << 20]).unwrap();
    let file = format!("@{}", site.hosts.path("large").display());
    let url = format!("https://127.0.0.1:{}", site.secure);
    let seen = curl(&["--header", "Host: wiki.test", "--data-binary", &file, &url]).json();
    assert!(seen["bytes"] == 8 << 20 && seen["headers"]["x-forwarded-proto"] == "https", "{seen}");

    // Move the target to the ingress's own host, and give an address to a node that has no HTTP ports.
    site.hosts.cli(0, "link set wiki --to ams-1 --from db-1=http://a.test --from db-1=http://b.test").done();
    assert_eq!(listed(&site, "failing", "does not accept HTTP requests")["node"], "db-1");
    let cannot_listen =
        |problem: &Value| problem["code"] == "LINK_LISTEN_FAILED" && problem["subject"] == "link wiki on db-1";
    site.hosts
        .until(0, "status", |status| status["problems"].as_array().is_some_and(|all| all.iter().any(cannot_listen)));
    assert_eq!(ask(&site, "POST /").json()["port"], port);
    site.hosts.cli(0, "link set wiki --no-from db-1").done();
    site.hosts.until(0, "status", |status| !status["problems"].to_string().contains("LINK_"));

    fs::remove_file(site.hosts.path("pages/wiki.html")).unwrap();
    assert!(site.hosts.cli(0, "config check").text.contains("it contains no error pages"));
}

// AV-14
#[test]
fn an_address_moves_from_a_link_to_a_workload_without_a_failed_request() {
    let Some((site, old)) = published() else { return };
    let hosts = &site.hosts;
    let new = free_port();
    let _service = serve(&site, old);
    listed(&site, "ok", "");
    let [late, go, server] = ["late", "go", "server"].map(|name| hosts.path(name).display().to_string());
    fs::copy(&server, &late).unwrap();
    fs::write(&late, format!("#!/bin/sh\nuntil [ -e {go} ]; do sleep 0.1; done\nexec {server}\n")).unwrap();
    let mut held = site.send(1, "POST /hold HTTP/1.1\r\nHost: wiki.test\r\n\r\n");
    eventually("the service receives the request", || hosts.path("hold").exists());
    let mut ports = Vec::new();
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let flags = format!("--port {new} --env PORT={new} --on ams-1 --mode available --detach");
            hosts.cli(0, &format!("workload add wiki --run {late} {flags} --from ams-1=http://wiki.test")).done();
            assert_eq!(listed(&site, "ok", "online (no replica was reached")["kind"], "link");
            assert_eq!(ask(&site, "POST /").json()["port"], old);
            fs::write(&go, "").unwrap();
            eventually("requests move to the new target", || ask(&site, "POST /").json()["port"] == new);
            assert_eq!(listed(&site, "ok", "moved from link wiki")["kind"], "workload");
            fs::remove_file(hosts.path("hold")).unwrap();
            assert_eq!(CurlResponse::read(&mut held).json()["port"], old);
            hosts.cli(0, "node reload").done();
            hosts.until(0, "link remove wiki", |_| true);
            hosts.until(0, "status", |status| status["links"].as_array().unwrap().len() == 1);
        });
        while !operator.is_finished() {
            // A POST is never retried, so it cannot hide a failure.
            let response = ask(&site, "POST /");
            assert_eq!(response.status(), 200, "{response:?}");
            ports.push(response.json()["port"].take());
        }
    });
    ports.dedup();
    assert_eq!(ports, [old, new]);
}
