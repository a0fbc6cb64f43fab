//! The HTTP health check: building the request and evaluating the response (AV-30).

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

/// A workload's HTTP health check. A response with a status from 200 to 399 means that the replica is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The replica's port.
    pub port: u16,
    /// The path that is requested.
    pub path: String,
    /// The scheme and host to put in the request headers, such as `https://example.org`. The request still goes to the
    /// replica's port without TLS, like requests from the ingress.
    #[serde(default, with = "Since::<3>")]
    pub origin: Option<String>,
}

/// The origin that a revision's HTTP check uses, unless the operator has specified one.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckOrigin {
    /// No origin, because the check predates format level 3 and keeps its old behavior.
    #[default]
    Released,
    /// No origin, because the workload had no address.
    Loopback,
    /// The origin of one of the workload's addresses.
    Address(String),
}

/// Splits a configured check, which is a path or a URL, into its origin and its path.
pub(in crate::workload) fn split(text: &str) -> (Option<&str>, &str) {
    let Some(rest) = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://")) else {
        return (None, text);
    };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)) {
        return (None, text);
    }
    (Some(&text[..text.len() - path.len()]), if path.is_empty() { "/" } else { path })
}

impl HealthCheck {
    /// The number of response bytes needed to read the status.
    pub const ANSWER_BYTES: usize = "HTTP/1.1 200".len();

    pub(in crate::workload) fn new(port: u16, text: &str) -> Self {
        let (origin, path) = split(text);
        Self { port, path: path.to_owned(), origin: origin.map(str::to_owned) }
    }

    /// The request that is sent to the replica.
    #[must_use]
    pub fn request(&self) -> String {
        let headers = match self.origin.as_deref().and_then(|origin| origin.split_once("://")) {
            Some((protocol, host)) => format!(
                "Host: {host}\r\nX-Forwarded-Host: {host}\r\nX-Forwarded-Proto: {protocol}\r\n\
                 Forwarded: host=\"{host}\";proto={protocol}"
            ),
            None => format!("Host: 127.0.0.1:{}", self.port),
        };
        format!("GET {} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n", self.path)
    }

    /// Whether a response is a redirect. Frameworks send redirects before the application's own code runs.
    #[doc(hidden)]
    #[must_use]
    pub fn is_redirect(response: &[u8]) -> bool {
        matches!(response.strip_prefix(b"HTTP/1."), Some([_, b' ', b'3', ..]))
    }

    /// Whether the first bytes of a response show that the replica is healthy.
    #[must_use]
    pub fn is_passed(response: &[u8]) -> bool {
        matches!(response.strip_prefix(b"HTTP/1."), Some([_, b' ', b'2' | b'3', ..]))
    }

    /// Like [`Self::is_passed`], but returns a reason on failure. The reason quotes only the status of the response.
    ///
    /// # Errors
    /// Returns a description of the replica's response.
    pub fn judge(response: &[u8]) -> Result<(), String> {
        match response.strip_prefix(b"HTTP/1.") {
            _ if Self::is_passed(response) => Ok(()),
            Some([_, b' ', status @ ..]) if status.iter().all(u8::is_ascii_digit) => {
                Err(format!("with status {}", String::from_utf8_lossy(status)))
            }
            _ => Err("with something other than HTTP/1".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_check_as_a_path_or_a_url() {
        for (text, origin, path) in [
            ("/up?next=http://a.org/", None, "/up?next=http://a.org/"),
            ("https://a.org/up", Some("https://a.org"), "/up"),
            ("http://127.0.0.1:80", Some("http://127.0.0.1:80"), "/"),
            ("http:///up", None, "http:///up"),
            ("http://a\"b/up", None, "http://a\"b/up"),
        ] {
            assert_eq!(split(text), (origin, path));
        }
        let released = "GET /up HTTP/1.1\r\nHost: 127.0.0.1:80\r\nConnection: close\r\n\r\n";
        assert_eq!(HealthCheck::new(80, "/up").request(), released);
    }
}
