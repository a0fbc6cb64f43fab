//! Tests the supervisor's long timeouts.

use std::{
    fs,
    io::Write as _,
    os::unix::net::UnixStream,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::hosts::{Hosts, WAIT_TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};

const PAST_HANG_TIMEOUT: Duration = Duration::from_secs(12);

/// Starts a node that considers its worker hung after `hang_timeout`.
fn node(hang_timeout: Duration) -> Hosts {
    let mut hosts = Hosts::new(1);
    hosts.init_cluster();
    hosts.signal(0, Signal::TERM);
    let mut command = hosts.command(0, &["node"]);
    command.env("WATCHDOG_USEC", hang_timeout.as_micros().to_string());
    hosts.run(0, command);
    hosts
}

fn until_logged(hosts: &Hosts, text: &str, count: usize) {
    let began = Instant::now();
    while hosts.log(0).matches(text).count() < count {
        assert!(began.elapsed() < WAIT_TIMEOUT, "{text}: {}", hosts.log(0));
        sleep(Duration::from_millis(10));
    }
}

fn send(pids: &[Pid], signal: Signal) {
    for pid in pids {
        kill_process(*pid, signal).unwrap();
    }
}

#[test]
fn pause_of_both_processes_or_slow_stop_is_not_treated_as_hang() {
    let hosts = node(PAST_HANG_TIMEOUT / 2);
    let both = [hosts.supervisor(0), hosts.worker(0)];
    send(&both, Signal::STOP);
    sleep(PAST_HANG_TIMEOUT);
    send(&both[..1], Signal::CONT);
    sleep(Duration::from_secs(1));
    send(&both[1..], Signal::CONT);
    assert_eq!(hosts.until(0, "status", |_| true)["process"]["restarts"], 0, "{}", hosts.log(0));

    // A request whose body never arrives delays the stop by 2 s.
    let mut request = UnixStream::connect(hosts.path("data-0/api.sock")).unwrap();
    request.write_all(b"POST /api/reload HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n").unwrap();
    hosts.until(0, "status", |_| true);
    send(&both[1..], Signal::TERM);
    until_logged(&hosts, "node stopping", 2);
    send(&both[1..], Signal::STOP);
    sleep(PAST_HANG_TIMEOUT);
    assert_eq!(hosts.worker(0), both[1]);
    send(&both[1..], Signal::CONT);
    let status = hosts.until(0, "status", |status| status["process"]["restarts"] == 1);
    assert_eq!(status["process"]["last_exit"]["reason"], "the worker was stopped by a signal");
}

#[test]
fn reverts_to_previous_binary_if_new_worker_is_not_ready_in_30_s() {
    let hosts = node(Duration::from_mins(2));
    let supervisor = hosts.supervisor(0);
    let old = hosts.worker(0);
    // Freeze the old worker until the new one has passed its check and has been frozen too.
    send(&[old], Signal::STOP);
    send(&[supervisor], Signal::USR2);
    sleep(Duration::from_secs(5));
    let children = fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children")).unwrap();
    let new = children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).find(|pid| *pid != old);
    send(&[new.unwrap()], Signal::STOP);
    send(&[old], Signal::CONT);
    sleep(Duration::from_secs(25));
    until_logged(&hosts, "reload failed", 1);
    let status = hosts.until(0, "status", |_| true);
    let reload = &status["process"]["reloads"][0];
    assert_eq!(
        (&reload["outcome"], &reload["reason"]),
        (&"rolled_back".into(), &"the worker was not ready after 30 s".into())
    );
}
