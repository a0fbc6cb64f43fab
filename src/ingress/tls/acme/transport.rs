//! Sends the HTTPS requests of an ACME order, and limits everything that the CA sends back.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, Response, StatusCode, Uri,
    header::{HeaderValue, RETRY_AFTER},
};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use postroad_cluster::certificate::{limits::ORDER_TIMEOUT, record::Authority};
use postroad_host::system::{dial::tls::TrustStore, web};
use postroad_runtime::locks::lock;
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

/// The timeout of one request. A CA issues the certificate within a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum response size. The response with the certificate chain is a few KiB.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Why a request to the CA failed.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("could not reach the CA: {0}")]
    Unreachable(String),
    #[error("the CA's response exceeds {} KiB", RESPONSE_BYTES_MAX >> 10)]
    TooLarge,
    #[error("the CA's directory contains an invalid URL: {0}")]
    InvalidUrl(hyper::http::uri::InvalidUri),
    #[error("the CA responded to {path} with status {status}{detail}")]
    UnexpectedStatus { path: String, status: StatusCode, detail: String },
}

#[derive(Clone)]
pub(super) struct Transport {
    client: web::Client,
    /// The `Retry-After` delay from the CA's last error.
    retry_after: Arc<Mutex<Duration>>,
}

impl Transport {
    pub(super) async fn new(authority: &Authority) -> Result<Self, String> {
        check_url(&authority.directory).map_err(|error| error.to_string())?;
        let tls = if authority.roots.is_empty() {
            TrustStore::default().config(None).await?
        } else {
            web::trusting(&authority.roots)?
        };
        let client = web::client(tls, REQUEST_TIMEOUT).https_only(true).build().map_err(web::explain)?;
        Ok(Self { client, retry_after: Arc::default() })
    }

    pub(super) fn retry_after(&self) -> Duration {
        *lock(&self.retry_after)
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, RequestError> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let unreachable = |error| RequestError::Unreachable(web::explain(error));
        let request = self.client.request(head.method.clone(), head.uri.to_string()).headers(head.headers);
        let mut reply = request.body(body.to_bytes()).send().await.map_err(unreachable)?;
        let status = reply.status();
        let mut headers = reply.headers().clone();
        let mut body = Vec::new();
        while let Some(chunk) = reply.chunk().await.map_err(unreachable)? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(RequestError::TooLarge);
            }
        }
        let pause =
            headers.remove(RETRY_AFTER).and_then(|value| pause(value.to_str().ok()?, OffsetDateTime::now_utc()));
        let json = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        if status.is_success() {
            // The library would overflow on a huge value, and poll without a pause on zero.
            let seconds = pause.map(|pause| pause.as_secs().clamp(1, ORDER_TIMEOUT.as_secs()));
            headers.extend(seconds.map(|seconds| (RETRY_AFTER, HeaderValue::from(seconds))));
            json["newNonce"].as_str().map_or(Ok(()), check_url)?;
        } else {
            *lock(&self.retry_after) = pause.unwrap_or_default();
            unexpected(&head.method, head.uri.path(), status, &json).map_or(Ok(()), Err)?;
        }
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response.into())
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let sending = self.clone().send(request);
        Box::pin(async move { sending.await.map_err(|error| Error::Other(error.into())) })
    }
}

/// Validates a URL. The library panics if the directory or `newNonce` is not a valid URL.
fn check_url(url: &str) -> Result<(), RequestError> {
    url.parse::<Uri>().map(drop).map_err(RequestError::InvalidUrl)
}

/// Describes an error that the library would not understand. It parses a problem document (RFC 8555, 6.7) only in the
/// response to a POST, and it treats a redirect as success.
fn unexpected(method: &Method, path: &str, status: StatusCode, body: &Value) -> Option<RequestError> {
    let is_acme_problem = method == Method::POST && !status.is_redirection() && body["type"].is_string();
    let detail = body["detail"].as_str().map_or_default(|detail| format!(": {detail}"));
    (!is_acme_problem).then(|| RequestError::UnexpectedStatus { path: path.to_owned(), status, detail })
}

/// Reads `Retry-After`, which is seconds or a date (RFC 9110, 10.2.3).
fn pause(value: &str, now: OffsetDateTime) -> Option<Duration> {
    let until_date = || Duration::try_from(OffsetDateTime::parse(value, &Rfc2822).ok()? - now).ok();
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_retry_after_as_seconds_or_date() {
        let values = ["120", "Thu, 01 Jan 1970 00:10:00 GMT", "Wed, 31 Dec 1969 00:10:00 GMT", "-1", "soon"];
        let seconds = values.map(|value| pause(value, OffsetDateTime::UNIX_EPOCH).map(|pause| pause.as_secs()));
        assert_eq!(seconds, [Some(120), Some(600), None, None, None]);
    }

    #[test]
    fn error_quotes_the_response_of_an_unavailable_ca() {
        let problem =
            serde_json::json!({ "type": "urn:ietf:params:acme:error:serverInternal", "detail": "maintenance" });
        let message = |method, body: &Value| {
            unexpected(&method, "/dir", StatusCode::SERVICE_UNAVAILABLE, body).map(|error| error.to_string())
        };
        let plain = "the CA responded to /dir with status 503 Service Unavailable";
        assert_eq!(message(Method::GET, &problem), Some(format!("{plain}: maintenance")));
        assert_eq!(message(Method::POST, &Value::Null).as_deref(), Some(plain));
        assert_eq!(message(Method::POST, &problem), None);
    }
}
