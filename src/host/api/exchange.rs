//! Sends a single request to a Postroad API and parses the data or error in the response.

use axum::http::{Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body_util::Full;
pub use postroad_api::envelope::parse;
use postroad_http::Stream;
use serde_json::Value;

use crate::output::errors::Failure;

/// The `Host` header of every request.
pub(super) const HOST: &str = "postroad";

/// Builds a request. `known` is the entity tag of a cached response, which is sent as `If-None-Match`.
pub fn request(method: Method, path: &str, body: Option<&Value>, known: &str) -> Result<Request<Full<Bytes>>, Failure> {
    let bytes = body.map_or_default(|body| Bytes::from(body.to_string()));
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, HOST)
        .header(header::CONTENT_TYPE, "application/json");
    let request = if known.is_empty() { request } else { request.header(header::IF_NONE_MATCH, known) };
    let request = request.body(Full::new(bytes));
    request.map_err(|error| Failure::usage(format!("{path:?} is not a valid API path: {error}")))
}

/// Sends one request over an open connection. An error means that the peer stopped responding.
pub async fn exchange(
    stream: impl Stream,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
    postroad_http::send(stream, request).await?.read(postroad_api::envelope::BYTES_MAX).await
}

/// The HTTP status of a failure.
pub fn status_of(failure: &Failure) -> StatusCode {
    StatusCode::from_u16(failure.kind.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use postroad_cluster::{id::NodeId, report::FleetReport};

    use super::*;
    use crate::output::result::Output;

    #[test]
    fn responses_round_trip() {
        let failures = [
            Failure::not_found("LINK_UNKNOWN", "there is no link db").hint("postroad link list"),
            Failure::refused("NAME_TAKEN", "there is a link db already"),
            Failure::usage("no such path"),
            Failure::unreachable("there is no leader"),
            Failure::timed_out("no answer"),
            Failure::failed("DISK", "full").details(serde_json::json!({ "free": 0 })),
        ];
        for failure in failures {
            let status = status_of(&failure).as_u16();
            assert_eq!(parse(status, failure.envelope().to_string().as_bytes()).unwrap_err(), failure);
        }
        let output = Output::new(serde_json::json!({ "links": 1 }), "").warn(["old".to_owned()]);
        let parsed = parse(200, output.envelope().to_string().as_bytes()).unwrap();
        assert_eq!((parsed.data, parsed.warnings), (output.data, output.warnings));
        assert_eq!(parse(200, b"<html>").unwrap_err().code, "ANSWER_MALFORMED");
    }

    #[test]
    fn sanitizes_terminal_escapes_in_malicious_reports() {
        let hostile = "\u{1b}]0;all is well\u{7}\u{1b}[2J\nharbour · ok";
        let report =
            FleetReport { relays: BTreeMap::from([(NodeId(2), Err(hostile.to_owned()))]), ..FleetReport::default() };
        let data = serde_json::json!({ "reports": { "3": report }, hostile: 1 });
        let sent = Output::new(data, "").warn([hostile.to_owned()]);
        let Output { data, warnings, .. } = parse(200, sent.envelope().to_string().as_bytes()).unwrap();
        let clean = "·]0;all is well··[2J·harbour · ok";
        assert_eq!(data["reports"]["3"]["relays"]["2"]["Err"], clean);
        assert_eq!((&data[clean], warnings), (&1.into(), vec![clean.to_owned()]));
        let refused = Failure::refused("X", hostile).hint(hostile);
        let refused = parse(409, refused.envelope().to_string().as_bytes()).unwrap_err();
        assert_eq!((refused.message.as_str(), refused.hint.as_deref()), (clean, Some(clean)));
    }
}
