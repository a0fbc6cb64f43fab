//! Reloads the proxies in a container so that they resolve names again. nginx and HAProxy resolve names only when they
//! read their configuration. On a signal, the master process rereads the configuration and starts new workers, while
//! the old workers finish their requests.

use std::{
    collections::BTreeSet,
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_actors::ports::engine::Container;
use postroad_core::collect::Collect;
use rustix::process::{Pid, Signal, kill_process};

use super::process;

/// A new worker counts only after it is seen in two polls this far apart. nginx tells the old workers to exit 100 ms
/// after it starts the new ones, and a new HAProxy worker may still reject its configuration.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout for a reload. A master that cannot use its configuration only logs an error.
const RELOAD_MAX: Duration = Duration::from_secs(10);

/// Why a container's proxy was not reloaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReloadError {
    #[error("the proxy in {container} did not reload; {error}")]
    Signal { container: String, error: rustix::io::Errno },
    #[error("the proxy in {container} did not reload; check its output for the cause")]
    NoNewWorker { container: String },
}

/// Reloads each proxy in the container and waits for its new workers. Returns the number of proxies.
pub(super) fn reload(container: &Container) -> Result<usize, ReloadError> {
    let Some(first) = container.pid() else { return Ok(0) };
    let mut count = 0;
    let processes = || process::in_container(first, &container.id);
    for master in processes() {
        let Some(signal) = signal_for(master) else { continue };
        // Skip HAProxy's workers, which have the same command line as their master.
        if parent(master).and_then(signal_for).is_some() {
            continue;
        }
        let workers = || processes().into_iter().filter(|pid| parent(*pid) == Some(master)).collect_set();
        let before = workers();
        let Some(pid) = i32::try_from(master).ok().and_then(Pid::from_raw) else { continue };
        kill_process(pid, signal).map_err(|error| ReloadError::Signal { container: container.name.clone(), error })?;
        if !await_new_worker(&before, workers) {
            return Err(ReloadError::NoNewWorker { container: container.name.clone() });
        }
        count += 1;
    }
    Ok(count)
}

fn await_new_worker(before: &BTreeSet<u32>, workers: impl Fn() -> BTreeSet<u32>) -> bool {
    let started = Instant::now();
    let mut seen = BTreeSet::new();
    while started.elapsed() < RELOAD_MAX {
        sleep(POLL_INTERVAL);
        let now = workers();
        if now.intersection(&seen).any(|worker| !before.contains(worker)) {
            return true;
        }
        seen = now;
    }
    false
}

fn signal_for(pid: u32) -> Option<Signal> {
    reload_signal(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).ok()?))
}

/// Returns the reload signal if this command line belongs to a known proxy. Other processes must not get the signal,
/// because it would terminate them.
fn reload_signal(command_line: &str) -> Option<Signal> {
    let mut words = command_line.split('\0');
    let program = words.next()?;
    if program.starts_with("nginx: master process") {
        return Some(Signal::HUP);
    }
    let is_haproxy = program.rsplit('/').next() == Some("haproxy");
    if is_haproxy && words.any(|word| word == "-W" || word == "-Ws") { Some(Signal::USR2) } else { None }
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_master_process_gets_a_signal() {
        for (command_line, expected) in [
            ("nginx: master process nginx -g daemon off;\0\0", Some(Signal::HUP)),
            ("nginx: master process /usr/bin/openresty\0", Some(Signal::HUP)),
            ("nginx: worker process\0", None),
            ("sh\0-c\0nginx -g 'daemon off;'\0", None),
            ("haproxy\0-W\0-db\0-f\0haproxy.cfg\0", Some(Signal::USR2)),
            ("/usr/sbin/haproxy\0-f\0haproxy.cfg\0", None),
            ("", None),
        ] {
            assert_eq!(reload_signal(command_line), expected, "{command_line:?}");
        }
    }
}
