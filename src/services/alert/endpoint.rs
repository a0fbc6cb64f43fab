//! Sends alerts and heartbeats to an HTTP endpoint, and interprets its responses.

use std::{fmt, sync::LazyLock, time::Duration};

use postroad_cluster::alert::message::DeliveryError;
use postroad_host::{
    output::errors::Failure,
    system::{
        dial::tls::TrustStore,
        http::ALPN,
        web::{self, Method, StatusCode, Url},
    },
};

use super::errors::{failed, invalid};

/// The root CAs that this host trusts.
static TRUST_STORE: LazyLock<TrustStore> = LazyLock::new(TrustStore::default);

/// The request timeout. It is long enough to get past a DNS server that is down, and shorter than the delivery timeout
/// so that the error can name the host.
const TIMEOUT: Duration = Duration::from_secs(12);

/// How much of a response body is read and shown as the reason for a rejection.
const RESPONSE_BYTES_MAX: usize = 200;

/// Response bodies that indicate a rejection despite status 200. They come from healthchecks.io and legacy Teams
/// webhooks.
const REJECTION_BODIES: [&str; 3] =
    ["OK (not found)", "OK (rate limited)", "Microsoft Teams endpoint returned HTTP error"];

/// The headers and body of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Payload {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

/// An endpoint's URL. Only the host is ever displayed, because the rest may be a secret.
pub(super) struct Endpoint(Url);

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.host())
    }
}

/// Parses the URL in a key of `[alert]`.
pub(super) fn parse(key: &str, address: &str) -> Result<Url, Failure> {
    Url::parse(address)
        .map_err(|error| invalid(key, format_args!("{error}; in a password, write # as %23, / as %2F and ? as %3F")))
}

impl Endpoint {
    pub(super) fn new(key: &str, address: &str) -> Result<Self, Failure> {
        let url = parse(key, address)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid(key, "the URL must start with https:// or http://"));
        }
        Ok(Self(url))
    }

    pub(super) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    pub(super) async fn post(&self, payload: Payload) -> Result<(), DeliveryError> {
        let (status, body) = self.request(Method::POST, payload).await?;
        // Only these statuses are permanent failures, because they reject the message itself. Any other error may go
        // away once the configuration or the receiver is fixed.
        self.check_response(status, &body, matches!(status.as_u16(), 400 | 413 | 422))
    }

    /// Sends a heartbeat. Every rejection is permanent except a server error.
    pub(super) async fn ping(&self) -> Result<(), DeliveryError> {
        let (status, body) = self.request(Method::GET, Payload::default()).await?;
        self.check_response(status, &body, !status.is_server_error())
    }

    /// Sends a request, and returns the response status and the start of the body.
    async fn request(&self, method: Method, payload: Payload) -> Result<(StatusCode, String), DeliveryError> {
        let unsent = |reason: String| failed(format!("{}: {reason}", self.host()));
        let tls = TRUST_STORE.config(Some(ALPN)).await.map_err(unsent)?;
        let client = web::client(tls, TIMEOUT).build().map_err(web::explain).map_err(unsent)?;
        let mut request = client.request(method, self.0.clone());
        for (name, value) in payload.headers {
            request = request.header(name, value);
        }
        if !payload.body.is_empty() {
            request = request.body(payload.body);
        }
        let mut response = request.send().await.map_err(web::explain).map_err(unsent)?;
        let mut body = Vec::new();
        // If the body cannot be read, the status is enough.
        while body.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend(chunk.iter().take(RESPONSE_BYTES_MAX - body.len()));
        }
        Ok((response.status(), String::from_utf8_lossy(&body).trim().to_owned()))
    }

    fn check_response(&self, status: StatusCode, body: &str, is_final: bool) -> Result<(), DeliveryError> {
        if status.is_success() && !REJECTION_BODIES.iter().any(|words| body.contains(words)) {
            return Ok(());
        }
        let reason = match body {
            _ if status.is_redirection() => ", a redirect; configure the URL that it redirects to".to_owned(),
            "" => String::new(),
            body => format!(": {body}"),
        };
        Err(DeliveryError {
            is_final,
            ..failed(format!("{}: it responded with {}{reason}", self.host(), status.as_u16()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_needs_success_status_and_no_error_in_body() {
        let endpoint = Endpoint::new("webhook", "https://kim:secret@example.com/key").unwrap();
        let check_response = |status, body| endpoint.check_response(StatusCode::from_u16(status).unwrap(), body, false);
        assert_eq!((check_response(204, ""), check_response(200, "OK")), (Ok(()), Ok(())));
        for (status, body, expected) in [
            (500, "no\x1b[2J", "500: no·[2J"),
            (302, "moved", "302, a redirect; configure the URL that it redirects to"),
            (200, "OK (not found)", "200: OK (not found)"),
        ] {
            assert_eq!(
                check_response(status, body).unwrap_err().reason,
                format!("example.com: it responded with {expected}")
            );
        }
        assert!(
            check_response(200, "Webhook message delivery failed: Microsoft Teams endpoint returned HTTP error 429")
                .is_err()
        );
    }

    #[test]
    fn rejects_invalid_url_without_leaking_its_password() {
        for address in ["https://kim:se#cret@example.com/", "https://kim:secret@example.com:70000/", "secret:9093"] {
            let message = Endpoint::new("webhook", address).unwrap_err().message;
            assert!(message.starts_with("alert.webhook cannot") && !message.contains("cret"), "{message}");
        }
    }
}
