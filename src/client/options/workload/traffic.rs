//! Workload options that control how ingress nodes and relays handle the workload's traffic.

use postroad_api::{format::bytes, types::WorkloadSpec};
use postroad_cluster::workload::request::ReplicaProtocol;

use super::{
    Entry,
    values::{line, one, put, size},
};
use crate::options::{Key, KeyKind, Kind, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "protocol",
        "PROTOCOL",
        Kind::Text,
        "The protocol for HTTP requests to a replica: auto uses HTTP/2 for gRPC and HTTP/1.1 otherwise, and h2c \
         always uses HTTP/2 [default: auto]",
        |spec| one(is_h2c(spec).then_some("h2c")),
        |spec, text| put(&mut spec.protocol, protocol(text)),
    )
    .show(Show::Lines(|spec| line("protocol", is_h2c(spec).then_some("HTTP/2 without TLS (h2c)"))))
    .key(Key::new(
        "protocol",
        KeyKind::Choice(&["auto", "h2c"]),
        "h2c",
        "The protocol for HTTP requests to a replica. With auto, or if unset, gRPC uses HTTP/2 and everything else \
         uses HTTP/1.1. With h2c, everything except WebSockets uses HTTP/2 without TLS.",
        "some programs speak only HTTP/2",
    )),
    Entry::new(
        "request-buffer",
        "SIZE",
        Kind::Text,
        "Buffer request bodies up to this size, such as 20M, at the ingress before forwarding them. Use it if slow \
         uploads block the program [default: only small bodies]",
        |spec| one(spec.request_buffer_bytes),
        |spec, text| put(&mut spec.request_buffer_bytes, size(text)),
    )
    .show(Show::Lines(|spec| {
        line("requests", spec.request_buffer_bytes.map(|most| format!("bodies up to {} are buffered", bytes(most))))
    }))
    .key(Key::new(
        "request_buffer",
        KeyKind::TextOrNumber,
        "20M",
        "The maximum size of a request body that the ingress buffers before forwarding it to a replica. If unset, \
         only small bodies are buffered.",
        "a slow upload would block one of the program's few workers",
    )),
    Entry::new(
        "reserved",
        "SWITCH",
        Kind::Choice(&["on", "off", ""]),
        "Whether an overloaded relay rejects new connections to the workload last; use it for databases and storage \
         [default: off]",
        |spec| one(spec.reserved.then_some("on")),
        |spec, text| put(&mut spec.reserved, Ok(text == "on")),
    )
    .default("off")
    .show(Show::Lines(|spec| {
        line("reserved", spec.reserved.then_some("an overloaded relay rejects its connections last"))
    }))
    .key(Key::new(
        "reserved",
        KeyKind::Boolean,
        "true",
        "Whether an overloaded relay rejects new connections to the workload last. If unset, it does not.",
        "other programs depend on databases and storage",
    )),
];

fn is_h2c(spec: &WorkloadSpec) -> bool {
    spec.protocol == ReplicaProtocol::H2c
}

fn protocol(text: &str) -> Result<ReplicaProtocol, String> {
    match text.trim() {
        "" | "auto" => Ok(ReplicaProtocol::Auto),
        "h2c" => Ok(ReplicaProtocol::H2c),
        _ => Err("it must be auto or h2c; gRPC needs no setting".to_owned()),
    }
}
