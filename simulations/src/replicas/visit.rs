//! The wire format of a simulated client's request (a visit) and its response, and what a replica records on arrival.

use postroad_cluster::{id::Name, workload::lease::keeper::Order};
use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::network::Host;

/// Ends the head of a request or response. Neither has a body.
pub(crate) const END: &[u8] = b"\r\n\r\n";

/// The prefixes that distinguish a visit from a health check.
const PREFIXES: [&[u8]; 2] = [b"GET /visit/", b"POST /visit/"];

/// A request whose path encodes all of its properties.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SimRequest {
    pub(crate) number: u64,
    pub(crate) is_write: bool,
    /// Whether the body is too large for the ingress to buffer.
    pub(crate) is_streamed: bool,
    /// How long the program works on it.
    pub(crate) takes_ms: u64,
    /// Whether the program executes the request and then closes the connection, as if its worker had died.
    pub(crate) is_dropped: bool,
    /// When the replica's node admitted the request, if that node is also the ingress.
    pub(crate) admitted: Option<MonotonicTime>,
}

/// A visit that has reached a replica.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub(crate) visit: SimRequest,
    pub(crate) workload: Name,
    pub(crate) host: Host,
    /// When the replica's node admitted the request, by the host's clock.
    pub(crate) admitted: MonotonicTime,
    /// When the replica must stop because its lease ends, according to its keeper's orders.
    pub(crate) lease_ends: MonotonicTime,
}

impl SimRequest {
    pub(crate) const fn method(self) -> &'static str {
        if self.is_write { "POST" } else { "GET" }
    }

    pub(crate) fn path(self) -> String {
        format!("/visit/{}", serde_json::json!(self))
    }

    pub(crate) fn request(self) -> String {
        format!("{} {} HTTP/1.1\r\ncontent-length: 0\r\n\r\n", self.method(), self.path())
    }

    /// Whether these bytes could be the start of an incomplete visit.
    pub(super) fn is_partial(bytes: &[u8]) -> bool {
        PREFIXES.iter().any(|start| bytes.starts_with(start) || start.starts_with(bytes)) && !bytes.ends_with(END)
    }

    pub(super) fn parse(request: &[u8]) -> Option<Self> {
        let rest = PREFIXES.iter().find_map(|start| request.strip_prefix(*start))?;
        serde_json::from_slice(rest.split(|byte| *byte == b' ').next()?).ok()
    }

    pub(super) fn answer(self, status: &str) -> String {
        format!("HTTP/1.1 {status}\r\nvisit: {}\r\ncontent-length: 0\r\n\r\n", self.number)
    }

    /// Returns the status, if `response` belongs to this visit.
    pub(crate) fn status(self, response: &[u8]) -> Option<u16> {
        let response = str::from_utf8(response).ok()?;
        let is_own = response.contains(&format!("\r\nvisit: {}\r\n", self.number));
        response.split(' ').nth(1).filter(|_| is_own)?.parse().ok()
    }
}

/// When a replica's lease ends after this order to its keeper.
pub(super) fn lease_end_after(before: MonotonicTime, order: Order) -> MonotonicTime {
    match order {
        Order::Extend(deadline) => before.max(deadline.ends_from()),
        Order::Release => MonotonicTime::NEVER,
        Order::Stop | Order::Kill | Order::StopTimeout(_) | Order::Shorten { .. } => before,
    }
}
