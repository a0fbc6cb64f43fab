//! The programs that simulated replicas run: good ones, and ones that crash, turn unhealthy or hang.

use std::{
    future::{pending, poll_fn},
    io::{ErrorKind, IoSlice},
    time::Duration,
};

use postroad_core::time::{Clock as _, MonotonicTime};
use postroad_transport::network::TcpStream;
use serde::{Deserialize, Serialize};

use super::visit::SimRequest;
use crate::{clock::SimClock, network::Host};

const PATH: &str = "/srv/simulated";

/// What is wrong with a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    /// It exits with status 1.
    Crash,
    /// It answers with status 503, and its check's command fails.
    Unhealthy,
    /// It accepts connections and never answers, and it ignores its stop signal.
    Hang,
}

/// A simulated program. Its command line describes it completely, so each revision of a workload keeps its own
/// behavior.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimProgram {
    /// The version that the program includes in its responses and output.
    pub version: String,
    /// The port on which it serves HTTP requests.
    pub port: Option<u16>,
    pub defect: Option<Defect>,
    /// How long after a replica's start the defect begins.
    pub after: Duration,
    /// The only host on which it has the defect.
    pub only_on: Option<Host>,
}

impl SimProgram {
    #[must_use]
    pub fn good(version: &str, port: Option<u16>) -> Self {
        Self { version: version.to_owned(), port, ..Self::default() }
    }

    #[must_use]
    pub fn with(self, defect: Defect, after: Duration) -> Self {
        Self { defect: Some(defect), after, ..self }
    }

    #[must_use]
    pub fn only_on(self, host: Host) -> Self {
        Self { only_on: Some(host), ..self }
    }

    /// The command line that runs it.
    #[must_use]
    pub fn command(&self) -> Vec<String> {
        let behavior = serde_json::json!([self.port, self.defect, self.after, self.only_on.map(|host| host.0)]);
        vec![PATH.to_owned(), self.version.clone(), behavior.to_string()]
    }

    /// Parses a command line. A command that was not made by [`Self::command`] has no defect and opens no port.
    #[must_use]
    pub fn of(command: &[String]) -> Self {
        let version = command.get(1).cloned().unwrap_or_default();
        let behavior = command.get(2).filter(|_| command[0] == PATH).and_then(|text| serde_json::from_str(text).ok());
        let (port, defect, after, only_on): (_, _, _, Option<u16>) = behavior.unwrap_or_default();
        Self { version, port, defect, after, only_on: only_on.map(Host) }
    }

    /// Returns the defect that the program has on a host, now or later.
    #[must_use]
    pub fn defect_on(&self, host: Host) -> Option<Defect> {
        self.defect.filter(|_| self.only_on.is_none_or(|only| only == host))
    }
}

/// Serves a connection according to the program's current health. A simulated client may send several requests, and any
/// other peer gets one response to its first bytes. `note` is called with each request and the time at which the node
/// admitted it.
pub(super) async fn answer(
    mut tcp: TcpStream,
    body: String,
    clock: SimClock,
    defect: impl Fn() -> Option<Defect> + Send,
    note: impl Fn(SimRequest, MonotonicTime) + Send,
) {
    // A node admits the first request when it makes the connection (AV-41).
    let mut connected = Some(clock.now());
    loop {
        let mut request = Vec::new();
        while SimRequest::is_partial(&request) {
            if !read(&mut tcp, &mut request).await {
                return;
            }
        }
        let visit = SimRequest::parse(&request);
        if let Some(visit) = visit {
            note(visit, connected.take().or(visit.admitted).unwrap_or_else(|| clock.now()));
            tokio::time::sleep(Duration::from_millis(visit.takes_ms)).await;
            if visit.is_dropped {
                return;
            }
        }
        let status = match defect() {
            None => "200 OK",
            Some(Defect::Unhealthy) => "503 Service Unavailable",
            Some(Defect::Crash) => return,
            Some(Defect::Hang) => pending().await,
        };
        let last = || format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
        let response = visit.map_or_else(last, |visit| visit.answer(status));
        let mut unsent = response.as_bytes();
        while !unsent.is_empty() {
            let Ok(sent @ 1..) = poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(unsent)])).await else {
                return;
            };
            unsent = &unsent[sent..];
        }
        if visit.is_none() {
            break;
        }
    }
    let _ = poll_fn(|waker| tcp.write.poll_shutdown(waker)).await;
    while read(&mut tcp, &mut Vec::new()).await {}
}

/// Reads more bytes. Returns `false` at the end of the connection.
async fn read(tcp: &mut TcpStream, into: &mut Vec<u8>) -> bool {
    let mut bytes = [0; 1_024];
    while poll_fn(|waker| tcp.read.poll_readable(waker)).await.is_ok() {
        match tcp.read.try_read(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result.inspect(|count| into.extend(&bytes[..*count])).is_ok_and(|count| count > 0),
        }
    }
    false
}
