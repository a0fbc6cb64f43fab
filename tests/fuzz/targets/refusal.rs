//! Fuzzes the input of clients that a balancer has to reject, both PostgreSQL startup messages and arbitrary data.

use postroad_cluster::{
    balancer::{
        client_error::{ClientError, Step},
        database::settings::{Language, Port, Protocol},
    },
    limits::STARTUP_BYTES_MAX,
};

use super::mutation::edited;

/// The most responses that one client may get. Two encryption requests are declined, and then the connection is closed.
const STEPS_MAX: usize = 3;

fn refuse(protocol: Protocol, mut bytes: &[u8], size: usize) -> Vec<Step> {
    let mut refusal = ClientError::new(protocol, Port::Rw, Language::En);
    let mut steps = Vec::new();
    match refusal.begin() {
        Step::Read => {}
        step => steps.push(step),
    }
    while !bytes.is_empty() && refusal.wanted() > 0 {
        assert!(refusal.wanted() <= STARTUP_BYTES_MAX, "the parser asked for more than the maximum message size");
        let (piece, rest) = bytes.split_at(refusal.wanted().min(size).min(bytes.len()));
        bytes = rest;
        match refusal.take(piece) {
            Step::Read => {}
            step => steps.push(step),
        }
    }
    let ended = matches!(steps.last(), Some(Step::End(_)));
    assert_eq!(ended, refusal.wanted() == 0, "the parser should stop reading exactly when it ends");
    assert!(steps.len() <= STEPS_MAX, "{steps:?}");
    steps
}

/// Rejects the data, and mutations of a valid startup sequence. The responses must be the same for every chunk size.
pub fn run(data: &[u8]) {
    let parameters = b"user\0alice\0database\0shop\0\0";
    let mut good = Vec::new();
    for code in [80_877_104_u32, 80_877_103] {
        good.extend([8_u32.to_be_bytes(), code.to_be_bytes()].concat());
    }
    good.extend((8 + parameters.len() as u32).to_be_bytes());
    good.extend(196_608_u32.to_be_bytes());
    good.extend(parameters);
    assert_eq!(refuse(Protocol::Postgres, &good, usize::MAX).len(), STEPS_MAX);
    let size = 1 + usize::from(data.first().copied().unwrap_or_default() % 20);
    for bytes in [data.to_vec(), edited(&good, data), [&good[..16], data].concat()] {
        assert_eq!(refuse(Protocol::Postgres, &bytes, usize::MAX), refuse(Protocol::Postgres, &bytes, size));
        assert_eq!(refuse(Protocol::Mysql, &bytes, size).len(), 1, "a MySQL rejection should take a single step");
    }
}
