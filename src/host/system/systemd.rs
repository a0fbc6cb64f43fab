//! Notifies systemd that a node is ready, alive or stopping. Without `NOTIFY_SOCKET` nothing is sent.
//!
//! systemd listens only to the main process, so a worker leaves the notifications to its supervisor.

use std::{
    ffi::OsString,
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    time::Duration,
};

use super::handover::{link::link, message::Note};

/// The minimum interval between watchdog notifications. A timeout below one second is a mistake in the unit file.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Whether this process runs as a service that systemd waits for.
pub fn is_service() -> bool {
    socket().is_some()
}

/// Reports that the node is ready.
pub fn ready() {
    match link() {
        Some(link) => link.notify(&Note::Announce),
        None => notify_state("READY=1"),
    }
}

/// Sets the status line that `systemctl status` shows.
pub fn status(text: &str) {
    notify_state(&format!("STATUS={}", text.replace('\n', " ")));
}

/// Reports that the node is reloading its configuration. Call [`ready`] afterwards.
pub fn reloading() {
    // systemd also requires the time of the monotonic clock.
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let microseconds = now.tv_sec.cast_unsigned() * 1_000_000 + now.tv_nsec.cast_unsigned() / 1_000;
    notify_state(&format!("RELOADING=1\nMONOTONIC_USEC={microseconds}"));
}

/// Reports that the node is stopping.
pub fn stopping() {
    notify_state("STOPPING=1");
}

/// How long this process may go without a notification before systemd kills it. `None` if the watchdog is disabled.
pub fn watchdog_timeout() -> Option<Duration> {
    let ours = std::env::var("WATCHDOG_PID").ok().is_none_or(|pid| pid == std::process::id().to_string());
    let wanted = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    if !ours || link().is_some() {
        return None;
    }
    Some(Duration::from_micros(wanted).max(2 * INTERVAL_MIN))
}

/// Notifies the watchdog.
pub fn alive() {
    notify_state("WATCHDOG=1");
}

/// Notifies the watchdog twice per timeout period. Returns immediately if the watchdog is disabled.
pub async fn watchdog() {
    let Some(timeout) = watchdog_timeout() else { return };
    let mut ticks = tokio::time::interval(timeout / 2);
    loop {
        ticks.tick().await;
        alive();
    }
}

fn socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
}

fn notify_state(state: &str) {
    let Some(socket) = socket() else { return };
    if link().is_some() {
        return;
    }
    if let Err(error) = send(&socket, state) {
        tracing::warn!(%error, socket = %socket.display(), "could not notify systemd: {state}");
    }
}

fn send(socket: &OsString, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_both_path_and_abstract_sockets() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let abstract_name = format!("postroad-notify-{}", std::process::id());
        let by_path = UnixDatagram::bind(&path).unwrap();
        let address = SocketAddr::from_abstract_name(&abstract_name).unwrap();
        let by_name = UnixDatagram::bind_addr(&address).unwrap();
        send(&path.into_os_string(), "READY=1").unwrap();
        send(&OsString::from(format!("@{abstract_name}")), "READY=1").unwrap();
        for socket in [by_path, by_name] {
            socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let mut text = [0; 20];
            let length = socket.recv(&mut text).unwrap();
            assert_eq!(&text[..length], b"READY=1");
        }
    }
}
