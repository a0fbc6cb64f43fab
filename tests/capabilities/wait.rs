//! Waiting for what takes a cluster long, such as a verdict or the end of a lease.

use std::{
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::hosts::Hosts;
use serde_json::Value;

/// A verdict takes half a minute, and probes that a busy machine delays do not count for it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

/// Each poll starts a `postroad` process, which takes CPU time away from the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats a command on a host until its data is as wanted, and returns that data.
#[track_caller]
pub(crate) fn until(hosts: &Hosts, host: usize, line: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = hosts.cli(host, line);
        let data = &output.json["data"];
        if !data.is_null() && wanted(data) {
            return data.clone();
        }
        assert!(Instant::now() < deadline, "{line} on host {host}: {}", output.text);
        thread::sleep(POLL_INTERVAL);
    }
}

/// The items of a list in a command's data.
pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
