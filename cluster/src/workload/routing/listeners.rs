//! The ingress's listener state machine. It opens the ports, reports whether the node accepts requests, and schedules
//! certificate reloads.

use core::{net::SocketAddr, time::Duration};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use crate::workload::secret::limits::KEY_RETRY_MAX;

/// The delay before retrying a port, and before rereading certificate files that are keeping the port closed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The normal interval for rereading the certificate files. Certificates are renewed days before they expire.
const READ_INTERVAL: Duration = Duration::from_secs(30);

/// A port for HTTP requests. A node has at most one with TLS and one without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub address: SocketAddr,
    pub has_tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listeners {
    ports: Vec<(Port, PortState)>,
    /// A configuration error that is not specific to a port. While it is set, the node never counts as accepting
    /// requests.
    #[serde(rename = "mistake")]
    config_error: Option<String>,
    files: Files,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PortState {
    Opening,
    Open,
    Closed { reason: String },
}

/// The state of reading the certificate files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Files {
    Read {
        at: MonotonicTime,
    },
    /// Only one read runs at a time, so that reads do not pile up behind a slow disk. If a reload happens during a
    /// read, another read follows.
    Reading {
        is_outdated: bool,
    },
}

/// The state of the certificates that clients get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Whether a file keeps the TLS port closed.
    pub is_blocked: bool,
    /// Whether the key for one of the cluster's certificates has not arrived yet.
    pub lacks_key: bool,
    /// The time until the next certificate expires. Clients then get the next best certificate, which the node's report
    /// must reflect.
    pub expires_in: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Started,
    Opened { port: Port },
    NotOpened { port: Port, reason: String },
    RetryTimer { port: Port },
    SnapshotChanged,
    Reloaded,
    ReadTimer,
    FilesRead,
    CertificatesServed { served: Served },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Open the port, and accept its clients from then on.
    Open {
        port: Port,
    },
    RetryAfter {
        port: Port,
        after: Duration,
    },
    /// Update the node's status with whether it accepts requests, or why not.
    Report {
        accepts: Result<(), String>,
    },
    LogOpen {
        port: Port,
    },
    WarnClosed {
        reason: String,
    },
    ReadFiles,
    /// Serve the certificates from the last read and from the current snapshot.
    ServeCertificates,
    ReadAt {
        at: MonotonicTime,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Opened { .. } => "opened",
            Self::NotOpened { .. } => "not-opened",
            Self::RetryTimer { .. } => "retry-timer",
            Self::SnapshotChanged => "snapshot-changed",
            Self::Reloaded => "reloaded",
            Self::ReadTimer => "read-timer",
            Self::FilesRead => "files-read",
            Self::CertificatesServed { .. } => "certificates-served",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::SnapshotChanged => DeliveryClass::Latest { key: 0 },
            Self::Reloaded => DeliveryClass::Latest { key: 1 },
            Self::CertificatesServed { .. } => DeliveryClass::Latest { key: 2 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Listeners {
    #[must_use]
    pub fn new(ports: &[Port], config_error: Option<String>) -> Self {
        let ports = ports.iter().map(|port| (*port, PortState::Opening)).collect();
        Self { ports, config_error, files: Files::Read { at: MonotonicTime::ZERO } }
    }

    /// Returns whether the state changed.
    fn set(&mut self, port: Port, state: PortState) -> bool {
        let known = self.ports.iter_mut().find(|(known, before)| *known == port && *before != state);
        known.map(|(_, before)| *before = state).is_some()
    }

    /// The node accepts requests once all of its ports are open. If it has no ports, there is nothing to report.
    fn report(&self) -> Option<Effect> {
        let closed = self.ports.iter().find_map(|(_, state)| match state {
            PortState::Closed { reason } => Some(reason),
            PortState::Opening | PortState::Open => None,
        });
        let are_open = !self.ports.is_empty() && self.ports.iter().all(|(_, state)| *state == PortState::Open);
        match closed.or(self.config_error.as_ref()) {
            Some(reason) => Some(Effect::Report { accepts: Err(reason.clone()) }),
            None => are_open.then_some(Effect::Report { accepts: Ok(()) }),
        }
    }

    fn read(&mut self, effects: &mut Vec<Effect>) {
        self.files = Files::Reading { is_outdated: false };
        effects.push(Effect::ReadFiles);
    }

    /// Schedules the next read of the certificate files. Without a TLS port, certificates are not used, so no timer is
    /// set.
    fn plan_reading(&self, now: MonotonicTime, served: Served) -> Option<Effect> {
        let Files::Read { at } = self.files else { return None };
        let pause = match served {
            Served { is_blocked: true, .. } => RETRY_PAUSE,
            Served { lacks_key: true, .. } => KEY_RETRY_MAX,
            _ => READ_INTERVAL,
        };
        let at = at.saturating_add(pause).min(now.saturating_add(served.expires_in.unwrap_or(pause)));
        self.ports.iter().any(|(port, _)| port.has_tls).then_some(Effect::ReadAt { at })
    }
}

impl Behavior for Listeners {
    const NAME: &'static str = "ingress";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match (event, self.files) {
            (Event::Started, _) => {
                self.files = Files::Read { at: turn.now };
                effects.extend(self.report());
                effects.extend(self.ports.iter().map(|(port, _)| Effect::Open { port: *port }));
            }
            (Event::Opened { port }, _) => {
                self.set(port, PortState::Open);
                effects.push(Effect::LogOpen { port });
                effects.extend(self.report());
            }
            (Event::NotOpened { port, reason }, _) => {
                if self.set(port, PortState::Closed { reason: reason.clone() }) {
                    effects.push(Effect::WarnClosed { reason });
                    effects.extend(self.report());
                }
                effects.push(Effect::RetryAfter { port, after: RETRY_PAUSE });
            }
            (Event::RetryTimer { port }, _) => effects.push(Effect::Open { port }),
            (Event::SnapshotChanged, _) => effects.push(Effect::ServeCertificates),
            (Event::Reloaded | Event::ReadTimer, Files::Read { .. }) => self.read(effects),
            (Event::Reloaded, Files::Reading { .. }) => self.files = Files::Reading { is_outdated: true },
            (Event::ReadTimer, Files::Reading { .. }) => {}
            (Event::FilesRead, files) => {
                self.files = Files::Read { at: turn.now };
                effects.push(Effect::ServeCertificates);
                if files == (Files::Reading { is_outdated: true }) {
                    self.read(effects);
                }
            }
            (Event::CertificatesServed { served }, _) => effects.extend(self.plan_reading(turn.now, served)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(has_tls: bool) -> Port {
        Port { address: SocketAddr::from(([0, 0, 0, 0], if has_tls { 443 } else { 80 })), has_tls }
    }

    const fn at(second: u64) -> MonotonicTime {
        MonotonicTime(second * 1_000_000_000)
    }

    fn assert_table(mut listeners: Listeners, table: Vec<(&str, u64, Event, Vec<Effect>)>) {
        for (what, second, event, expected) in table {
            let mut effects = Vec::new();
            listeners.on(Turn { now: at(second), ..Turn::default() }, event, &mut effects);
            assert_eq!(effects, expected, "{what}");
        }
    }

    #[test]
    fn ports_are_retried_until_open_and_the_node_accepts_once_all_are_open() {
        let plain = port(false);
        let tls = port(true);
        let open = |port| Effect::Open { port };
        let log = |port| Effect::LogOpen { port };
        let failed = |port, why: &str| Event::NotOpened { port, reason: why.to_owned() };
        let warn = |why: &str| Effect::WarnClosed { reason: why.to_owned() };
        let closed = |why: &str| Effect::Report { accepts: Err(why.to_owned()) };
        let retry = |port| Effect::RetryAfter { port, after: Duration::from_secs(2) };
        let both = vec![
            ("the start", 0, Event::Started, vec![open(plain), open(tls)]),
            ("no key", 0, failed(tls, "key"), vec![warn("key"), closed("key"), retry(tls)]),
            ("in use", 0, failed(plain, "busy"), vec![warn("busy"), closed("busy"), retry(plain)]),
            ("another try", 2, Event::RetryTimer { port: plain }, vec![open(plain)]),
            ("one warning is enough", 2, failed(plain, "busy"), vec![retry(plain)]),
            ("the other's reason remains", 4, Event::Opened { port: plain }, vec![log(plain), closed("key")]),
            ("all are open", 4, Event::Opened { port: tls }, vec![log(tls), Effect::Report { accepts: Ok(()) }]),
        ];
        assert_table(Listeners::new(&[plain, tls], None), both);
        let mistaken = vec![
            ("a mistake", 0, Event::Started, vec![closed("wrong"), open(plain)]),
            ("outlasts an open port", 0, Event::Opened { port: plain }, vec![log(plain), closed("wrong")]),
        ];
        assert_table(Listeners::new(&[plain], Some("wrong".to_owned())), mistaken);
        let served = Event::CertificatesServed { served: Served::default() };
        let idle = vec![("no port", 0, Event::Started, vec![]), ("no timer", 0, served, vec![])];
        assert_table(Listeners::new(&[], None), idle);
    }

    #[test]
    fn certificate_files_are_reread_on_schedule_and_never_concurrently() {
        let served = |is_blocked, lacks_key, seconds: Option<u64>| Event::CertificatesServed {
            served: Served { is_blocked, lacks_key, expires_in: seconds.map(Duration::from_secs) },
        };
        let read_at = |second| vec![Effect::ReadAt { at: at(second) }];
        let table = vec![
            ("the start", 100, Event::Started, vec![Effect::Open { port: port(true) }]),
            ("a snapshot", 101, Event::SnapshotChanged, vec![Effect::ServeCertificates]),
            ("which postpones nothing", 101, served(false, false, Some(900)), read_at(130)),
            ("an expiry", 101, served(false, false, Some(9)), read_at(110)),
            ("a missing key", 101, served(false, true, None), read_at(104)),
            ("a closed port", 101, served(true, true, None), read_at(102)),
            ("it is time", 102, Event::ReadTimer, vec![Effect::ReadFiles]),
            ("no timer meanwhile", 103, served(true, false, None), vec![]),
            ("a reload meanwhile", 103, Event::Reloaded, vec![]),
            ("is not lost", 104, Event::FilesRead, vec![Effect::ServeCertificates, Effect::ReadFiles]),
            ("an old timer", 104, Event::ReadTimer, vec![]),
            ("read", 105, Event::FilesRead, vec![Effect::ServeCertificates]),
            ("all is well", 105, served(false, false, None), read_at(135)),
        ];
        assert_table(Listeners::new(&[port(true)], None), table);
    }
}
