//! Runs TCP and HTTP health checks against a replica's port.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    time::Duration,
};

use postroad_cluster::workload::http_probe::HealthCheck;
use postroad_transport::network::TcpStream;

use super::{container_health::CheckFailure, replicas::RunningReplica};
use crate::{context::NodeContext, ports::sleep};

/// How long a replica has to close the connection of a check.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How a check passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    Plain,
    Redirect,
}

/// Connects to a replica, and sends the HTTP request if there is one. `report_result` receives the result before the
/// connection is closed.
pub(super) async fn check(
    node: &NodeContext,
    replica: &RunningReplica,
    port: u16,
    http: Option<&HealthCheck>,
    timeout: Duration,
    report_result: impl FnOnce(Result<Pass, CheckFailure>) + Send,
) {
    let what = http.map_or_else(|| format!("port {port}"), |http| format!("GET {}", http.path));
    let pending_request = async {
        let connected = replica.connect_for_check(node, "", port).await;
        let mut tcp = connected.map_err(|error| connect_failure(port, error.kind(), is_serving_process(replica)))?;
        let Some(http) = http else { return Ok((tcp, Ok(Pass::Plain))) };
        let closed = || CheckFailure::Failed(format!("{what} was closed without a response"));
        let response = send_check(&mut tcp, http).await.ok_or_else(closed)?;
        let pass = if HealthCheck::is_redirect(&response) { Pass::Redirect } else { Pass::Plain };
        let origin = http.origin.as_ref().map_or_default(|origin| format!(", requested as {origin}"));
        let judged = HealthCheck::judge(&response).map_err(|responded| format!("{what} responded {responded}{origin}"));
        Ok((tcp, judged.map(|()| pass).map_err(CheckFailure::Failed)))
    };
    let asked: Result<(TcpStream, Result<Pass, CheckFailure>), CheckFailure> = tokio::select! {
        biased;
        asked = pending_request => asked,
        () = sleep(&*node.clock, timeout) => {
            Err(CheckFailure::Failed(format!("{what} did not respond within {} s", timeout.as_secs())))
        }
    };
    let (tcp, result) = match asked {
        Ok(responded) => responded,
        Err(reason) => return report_result(Err(reason)),
    };
    report_result(result);
    tokio::select! {
        biased;
        () = sleep(&*node.clock, LEAVE_TIMEOUT) => {}
        () = leave(tcp) => {}
    }
}

/// Whether a replica is excused from a check for which the host has no free port or process. A container has its own
/// ports and limits, so a restart may help it. A replica that does not serve yet should fail and start elsewhere.
pub(super) fn is_serving_process(replica: &RunningReplica) -> bool {
    replica.serves && replica.handle.containers().is_none()
}

fn connect_failure(port: u16, kind: io::ErrorKind, is_serving_process: bool) -> CheckFailure {
    if is_serving_process && kind == io::ErrorKind::AddrNotAvailable {
        return CheckFailure::NoResponse("the host has no free ephemeral ports".to_owned());
    }
    CheckFailure::Failed(format!("cannot connect to 127.0.0.1:{port} ({kind})"))
}

/// Whether one container of a project passes the HTTP check.
pub(super) async fn passes_in(
    node: &NodeContext,
    replica: &RunningReplica,
    container: &str,
    http: &HealthCheck,
    timeout: Duration,
) -> bool {
    let pending_request = async {
        let mut tcp = replica.connect_to_container(container, http.port)?.await.ok()?;
        let response = send_check(&mut tcp, http).await?;
        Some((tcp, HealthCheck::is_passed(&response)))
    };
    let asked = tokio::select! {
        biased;
        asked = pending_request => asked,
        () = sleep(&*node.clock, timeout) => None,
    };
    let Some((tcp, has_passed)) = asked else { return false };
    tokio::select! {
        biased;
        () = sleep(&*node.clock, LEAVE_TIMEOUT) => {}
        () = leave(tcp) => {}
    }
    has_passed
}

/// Describes the first of these services that does not serve on its port, if any.
pub(super) async fn find_unserved(
    node: &NodeContext,
    replica: &RunningReplica,
    backends: Vec<(String, u16)>,
    timeout: Duration,
) -> Option<String> {
    for (service, port) in backends {
        let mut tcp = None;
        // Skip a service that is not ready, because its old container would accept the connection instead.
        if replica.program.is_main_service(&service) || replica.takes_requests(&service) {
            tcp = tokio::select! {
                biased;
                connected = replica.connect_for_check(node, &service, port) => connected.ok(),
                () = sleep(&*node.clock, timeout) => None,
            };
        }
        let Some(tcp) = tcp else {
            let subject =
                if service.is_empty() { "its container".to_owned() } else { format!("its service {service}") };
            return Some(format!("{subject} is not serving on port {port}, which an address points to"));
        };
        tokio::select! {
            biased;
            () = sleep(&*node.clock, LEAVE_TIMEOUT) => {}
            () = leave(tcp) => {}
        }
    }
    None
}

/// Sends the request, and returns the start of the response if there is one.
async fn send_check(tcp: &mut TcpStream, check: &HealthCheck) -> Option<[u8; HealthCheck::ANSWER_BYTES]> {
    let request = check.request();
    let mut unsent = request.as_bytes();
    while !unsent.is_empty() {
        let sent = poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(unsent)])).await;
        unsent = &unsent[sent.ok().filter(|count| *count > 0)?..];
    }
    let mut response = [0; HealthCheck::ANSWER_BYTES];
    let mut filled = 0;
    while filled < response.len() {
        filled += read(tcp, &mut response[filled..]).await?;
    }
    Some(response)
}

/// Closes a connection gracefully, because many programs log a reset as an error.
async fn leave(mut tcp: TcpStream) {
    let _ = poll_fn(|waker| tcp.write.poll_shutdown(waker)).await;
    let mut rest = [0; 256];
    while read(&mut tcp, &mut rest).await.is_some() {}
}

/// Returns the number of bytes read, or `None` at the end of the connection.
async fn read(tcp: &mut TcpStream, into: &mut [u8]) -> Option<usize> {
    loop {
        poll_fn(|waker| tcp.read.poll_readable(waker)).await.ok()?;
        match tcp.read.try_read(into) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result.ok().filter(|count| *count > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_free_ports_does_not_fail_a_serving_process() {
        for (kind, is_serving_process, counts) in [
            (io::ErrorKind::AddrNotAvailable, true, false),
            (io::ErrorKind::AddrNotAvailable, false, true),
            (io::ErrorKind::ConnectionRefused, true, true),
        ] {
            let failure = connect_failure(80, kind, is_serving_process);
            assert_eq!(matches!(failure, CheckFailure::Failed(_)), counts, "{kind}, {is_serving_process}");
        }
    }
}
