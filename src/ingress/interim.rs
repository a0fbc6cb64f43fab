//! The interim answers of one request, such as 103 Early Hints, on their way to its client (RFC 9110, 15.2).

use std::{mem, sync::Mutex};

use hyper::{Response, StatusCode, Version, header};
use postroad_host::config::http::InterimAnswers;
use postroad_runtime::locks::lock;

use super::{headers, upstream::exchange::BUFFER_BYTES_MAX};

/// The most interim answers of one try, so that a replica cannot keep this thread busy with them.
const INTERIM_MAX: usize = 16;

/// What a field takes beside its name and its value, as HTTP/2 counts it (RFC 9113, 6.5.2).
const FIELD_BYTES: usize = 32;

/// The queue of a request's interim answers. Each try at a replica adds to it, and the client's connection empties it
/// after each poll of the request.
pub(super) struct Interims(Mutex<Waiting>);

struct Waiting {
    answers: Vec<Response<()>>,
    /// How many more bytes of interim answers are accepted; `None` if the client gets none. Further ones are dropped,
    /// because no flow control holds them back for a client that does not read.
    bytes_left: Option<usize>,
}

/// What one try has received.
pub(super) struct InterimCount<'a> {
    interims: &'a Interims,
    count: usize,
}

impl Interims {
    /// `version` is that of the client. HTTP/1.0 has no interim answers.
    pub(super) fn new(setting: InterimAnswers, version: Version) -> Self {
        let are_wanted = match setting {
            InterimAnswers::On => version >= Version::HTTP_11,
            InterimAnswers::Http2 => version >= Version::HTTP_2,
            InterimAnswers::Off => false,
        };
        Self(Mutex::new(Waiting { answers: Vec::new(), bytes_left: are_wanted.then_some(BUFFER_BYTES_MAX) }))
    }

    pub(super) const fn of_try(&self) -> InterimCount<'_> {
        InterimCount { interims: self, count: 0 }
    }

    /// Tells a client that has asked for it to send its body (RFC 9110, 10.1.1).
    pub(super) fn ask_for_body(&self) {
        let mut answer = Response::new(());
        *answer.status_mut() = StatusCode::CONTINUE;
        lock(&self.0).answers.push(answer);
    }

    pub(super) fn take(&self) -> Vec<Response<()>> {
        mem::take(&mut lock(&self.0).answers)
    }
}

impl InterimCount<'_> {
    /// Passes an answer on. An error says why the try has failed.
    pub(super) fn add(&mut self, mut answer: Response<()>) -> Result<(), &'static str> {
        self.count += 1;
        if self.count > INTERIM_MAX {
            return Err("it sends more than 16 interim answers");
        }
        // This node has answered `Expect` itself, and a switch of protocols is no interim answer.
        if matches!(answer.status(), StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            return Ok(());
        }
        headers::remove_hops(answer.headers_mut());
        answer.headers_mut().remove(header::CONTENT_LENGTH);
        let fields = answer.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + FIELD_BYTES);
        let bytes = fields.sum::<usize>() + FIELD_BYTES;
        let mut waiting = lock(&self.interims.0);
        if let Some(left) = waiting.bytes_left.and_then(|left| left.checked_sub(bytes)) {
            waiting.bytes_left = Some(left);
            waiting.answers.push(answer);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, link_bytes: usize) -> Response<()> {
        let answer = Response::builder().status(status).header("link", "x".repeat(link_bytes));
        answer.header("connection", "x-own").header("x-own", "1").header("content-length", "0").body(()).unwrap()
    }

    #[test]
    fn the_setting_and_the_version_say_who_gets_them() {
        for (setting, expected) in
            [(InterimAnswers::On, [0, 1, 1]), (InterimAnswers::Http2, [0, 0, 1]), (InterimAnswers::Off, [0, 0, 0])]
        {
            let passed = [Version::HTTP_10, Version::HTTP_11, Version::HTTP_2].map(|version| {
                let interims = Interims::new(setting, version);
                interims.of_try().add(answer(103, 1)).unwrap();
                interims.take().len()
            });
            assert_eq!(passed, expected, "{setting:?}");
        }
    }

    #[test]
    fn only_what_concerns_the_client_is_passed_on() {
        let interims = Interims::new(InterimAnswers::On, Version::HTTP_2);
        for status in [100, 101, 102, 103] {
            interims.of_try().add(answer(status, 1)).unwrap();
        }
        let passed = interims.take();
        assert_eq!(passed.iter().map(Response::status).collect::<Vec<_>>(), [102, 103]);
        assert_eq!(passed[1].headers().keys().collect::<Vec<_>>(), ["link"]);
    }

    #[test]
    fn their_number_is_bounded_for_a_try_and_their_size_for_a_request() {
        let interims = Interims::new(InterimAnswers::On, Version::HTTP_2);
        for expected in [3, 0] {
            let mut count = interims.of_try();
            assert!((0..INTERIM_MAX).all(|_| count.add(answer(103, 20_000)).is_ok()));
            assert!(count.add(answer(103, 1)).unwrap_err().contains(&INTERIM_MAX.to_string()));
            assert_eq!(interims.take().len(), expected);
        }
    }
}
