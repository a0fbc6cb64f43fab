//! Queues a request's interim (1xx) responses, such as 103 Early Hints, for the client (RFC 9110, 15.2).

use std::{mem, sync::Mutex};

use hyper::{Response, StatusCode, Version, header};
use postroad_host::config::http::InterimAnswers;
use postroad_runtime::locks::lock;

use super::{headers, upstream::exchange::BUFFER_BYTES_MAX};

/// The maximum number of interim responses per attempt, so that a replica cannot keep this thread busy with them.
const INTERIM_MAX: usize = 16;

/// The per-field overhead in addition to the name and value, as HTTP/2 counts it (RFC 9113, 6.5.2).
const FIELD_BYTES: usize = 32;

/// The queue of a request's interim responses. Each attempt on a replica adds to it, and the client's connection
/// empties it after each poll of the request.
pub(super) struct Interims(Mutex<Queue>);

struct Queue {
    responses: Vec<Response<()>>,
    /// The remaining byte budget for interim responses, or `None` if the client gets none. Responses over the budget
    /// are dropped, because flow control does not hold them back when a client stops reading.
    bytes_left: Option<usize>,
}

/// Counts the interim responses of one attempt.
pub(super) struct InterimCount<'a> {
    interims: &'a Interims,
    count: usize,
}

impl Interims {
    /// `version` is the client's HTTP version. HTTP/1.0 has no interim responses.
    pub(super) fn new(setting: InterimAnswers, version: Version) -> Self {
        let are_enabled = match setting {
            InterimAnswers::On => version >= Version::HTTP_11,
            InterimAnswers::Http2 => version >= Version::HTTP_2,
            InterimAnswers::Off => false,
        };
        Self(Mutex::new(Queue { responses: Vec::new(), bytes_left: are_enabled.then_some(BUFFER_BYTES_MAX) }))
    }

    pub(super) const fn for_attempt(&self) -> InterimCount<'_> {
        InterimCount { interims: self, count: 0 }
    }

    /// Queues `100 Continue` for a client that expects it (RFC 9110, 10.1.1).
    pub(super) fn send_continue(&self) {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::CONTINUE;
        lock(&self.0).responses.push(response);
    }

    pub(super) fn take(&self) -> Vec<Response<()>> {
        mem::take(&mut lock(&self.0).responses)
    }
}

impl InterimCount<'_> {
    /// Queues a response for the client. An error means that the attempt has failed, and gives the reason.
    pub(super) fn add(&mut self, mut response: Response<()>) -> Result<(), &'static str> {
        self.count += 1;
        if self.count > INTERIM_MAX {
            return Err("more than 16 interim responses");
        }
        // The ingress handles `Expect` itself, and a protocol switch is not an interim response.
        if matches!(response.status(), StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            return Ok(());
        }
        headers::remove_hop_by_hop(response.headers_mut());
        response.headers_mut().remove(header::CONTENT_LENGTH);
        let fields = response.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + FIELD_BYTES);
        let bytes = fields.sum::<usize>() + FIELD_BYTES;
        let mut waiting = lock(&self.interims.0);
        if let Some(left) = waiting.bytes_left.and_then(|left| left.checked_sub(bytes)) {
            waiting.bytes_left = Some(left);
            waiting.responses.push(response);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, link_bytes: usize) -> Response<()> {
        let response = Response::builder().status(status).header("link", "x".repeat(link_bytes));
        response.header("connection", "x-own").header("x-own", "1").header("content-length", "0").body(()).unwrap()
    }

    #[test]
    fn interim_responses_depend_on_setting_and_http_version() {
        for (setting, expected) in
            [(InterimAnswers::On, [0, 1, 1]), (InterimAnswers::Http2, [0, 0, 1]), (InterimAnswers::Off, [0, 0, 0])]
        {
            let passed = [Version::HTTP_10, Version::HTTP_11, Version::HTTP_2].map(|version| {
                let interims = Interims::new(setting, version);
                interims.for_attempt().add(response(103, 1)).unwrap();
                interims.take().len()
            });
            assert_eq!(passed, expected, "{setting:?}");
        }
    }

    #[test]
    fn forwards_only_interim_responses_and_headers_meant_for_the_client() {
        let interims = Interims::new(InterimAnswers::On, Version::HTTP_2);
        for status in [100, 101, 102, 103] {
            interims.for_attempt().add(response(status, 1)).unwrap();
        }
        let passed = interims.take();
        assert_eq!(passed.iter().map(Response::status).collect::<Vec<_>>(), [102, 103]);
        assert_eq!(passed[1].headers().keys().collect::<Vec<_>>(), ["link"]);
    }

    #[test]
    fn limits_interim_response_count_per_attempt_and_size_per_request() {
        let interims = Interims::new(InterimAnswers::On, Version::HTTP_2);
        for expected in [3, 0] {
            let mut count = interims.for_attempt();
            assert!((0..INTERIM_MAX).all(|_| count.add(response(103, 20_000)).is_ok()));
            assert!(count.add(response(103, 1)).unwrap_err().contains(&INTERIM_MAX.to_string()));
            assert_eq!(interims.take().len(), expected);
        }
    }
}
