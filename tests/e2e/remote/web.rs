//! Tests `console --web` on a laptop, which runs a local console that queries and operates the cluster over ssh.

use std::{
    fs,
    net::{TcpListener, TcpStream},
};

use postroad_test_support::{
    console::{operator::Caller, request},
    ports::free_address,
    process::Process,
    wait::{WAIT_TIMEOUT, eventually},
};
use serde_json::Value;

use super::laptop::{Laptop, script};

fn start(laptop: &Laptop, line: &str) -> Process {
    Process::start("the console", &mut laptop.command(line), &laptop.path("console.log")).unwrap()
}

/// Every user of the laptop can read the arguments of `xdg-open`, so they must not include the key.
pub(super) fn the_browser_is_redirected_once(laptop: &Laptop) {
    let mut console = start(laptop, "console --web");
    let printed = |text: &str| text.split_whitespace().find(|word| word.contains("/#key=")).map(str::to_owned);
    let operator_url = console.await_output(WAIT_TIMEOUT, printed).unwrap();
    eventually("the browser is opened", || laptop.path("opened").exists());
    let opened = fs::read_to_string(laptop.path("opened")).unwrap();
    let address = opened.trim().trim_start_matches("http://");
    assert!(address.starts_with("127.0.0.1:") && !address.contains("key"), "{opened}");
    let (status, head, _) = request(address, "GET", "/", "");
    assert!(status == 303 && head.contains(&format!("location: {operator_url}")), "{head}");
    eventually("the port of the redirect is closed", || TcpStream::connect(address).is_err());
}

/// Assumes that the workload `app` has written "began" on fra-1.
pub(super) fn its_key_operates_as_the_user(laptop: &Laptop) {
    let mut console = start(laptop, "--json console --web");
    let printed = |text: &str| text.lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
    let response = console.await_output(WAIT_TIMEOUT, printed).unwrap();
    let address = |field: &str| response["data"][field].as_str().unwrap_or_else(|| panic!("{response}"));
    let kim = Caller::at(address("operator_url"));
    let reader = kim.with_key("");
    assert_eq!(kim.name(), "kim");
    for own in [kim.console.as_str(), address("url")] {
        for path in ["/", "/workloads/app"] {
            let (status, _, page) = request(own, "GET", path, "");
            assert!(status == 200 && page.contains("fra-1") && page.contains("not signed in"), "{own}{path}: {page}");
        }
        for path in ["/api/console/workloads/app", "/api/console/audit"] {
            assert_eq!(request(own, "GET", path, "").0, 403, "{own}{path}");
        }
        assert_eq!(request(own, "GET", "/", "Host: other.example\r\n").0, 403);
    }
    assert!(kim.get("/workloads/app").text().contains("/do/workload/"));
    // Only the node's own console has metrics.
    assert!(request(address("url"), "GET", "/metrics", "").2.contains("postroad_severity"));

    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let inputs = format!("name=db&from=ams-1={}&to=fra-1={}", free_address(), target.local_addr().unwrap());
    let form = format!("{}&{inputs}", kim.open_form("/do/link/add"));
    reader.post("/do/link/add", &form).refused(403, "TOKEN_MISSING");
    kim.with_key("guess").post("/do/link/add", &form).refused(403, "TOKEN_WRONG");
    kim.with_origin(address("url")).submit("/do/link/add", &inputs).refused(403, "CROSS_SITE");
    laptop.cli("link show db").failed(3, "LINK_UNKNOWN");
    kim.submit("/do/link/add", &inputs).done();
    laptop.cli("link show db").done();
    let audit = laptop.cli("audit").done();
    let mut lines = audit["lines"].as_array().unwrap().iter().map(Value::to_string);
    assert!(lines.any(|line| line.contains("kim@") && line.contains("over ssh for POST /api/links")), "{audit}");

    reader.post("/logs/app", "").refused(403, "TOKEN_MISSING");
    reader.get("/api/console/workloads/app/output?node=fra-1").refused(403, "TOKEN_MISSING");
    assert_eq!(kim.post("/logs/app", "").event("line"), "began");
}

/// Only the `postroad` in `PATH` can reach the node, just as a user on the node's host can only reach it through sudo.
/// A button must therefore go through the context, and must not treat its target as `--context localhost`.
pub(super) fn a_context_on_this_machine_operates(laptop: &Laptop) {
    let login = laptop.path("login-ams-1");
    script(&laptop.path("bin/postroad"), &format!("SSH_ORIGINAL_COMMAND=\"postroad $*\" exec {}", login.display()));
    laptop.cli("context add here localhost").done();
    let mut console = start(laptop, "--json --context here console --web");
    let printed = |text: &str| text.lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
    let response = console.await_output(WAIT_TIMEOUT, printed).unwrap();
    let kim = Caller::at(response["data"]["operator_url"].as_str().unwrap_or_else(|| panic!("{response}")));
    kim.submit("/do/link/remove?of=db", "").done();
    laptop.cli("link show db").failed(3, "LINK_UNKNOWN");
}
