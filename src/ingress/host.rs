//! Validates and normalizes a request's host, so that routing and the replica see the same value.

use std::net::Ipv6Addr;

use hyper::{
    Version,
    header::{self, HeaderValue},
    http::request::Parts,
};

const INVALID: &str = "invalid host name";

/// A lowercase host name without a trailing dot, or an IP address, with an optional port.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) with_port: HeaderValue,
    name_bytes: usize,
}

impl Host {
    /// Returns the host of a request. Only HTTP/1.0 may omit it (RFC 9112, 3.2).
    ///
    /// # Errors
    /// Fails if the host is missing, repeated or invalid, because the next hop could interpret it differently.
    pub(super) fn from_request(head: &Parts) -> Result<Option<Self>, &'static str> {
        let mut lines = head.headers.get_all(header::HOST).iter();
        let line = lines.next();
        if lines.next().is_some() {
            return Err("multiple Host headers");
        }
        match (head.uri.authority(), line) {
            (Some(authority), _) if line.is_some() || head.version != Version::HTTP_11 => {
                Self::parse(&HeaderValue::from_str(authority.as_str()).map_err(|_| INVALID)?).map(Some)
            }
            (_, Some(line)) => Self::parse(line).map(Some),
            _ if head.version == Version::HTTP_10 => Ok(None),
            _ => Err("missing Host header"),
        }
    }

    fn parse(written: &HeaderValue) -> Result<Self, &'static str> {
        let text = written.to_str().map_err(|_| INVALID)?;
        let colon = if text.ends_with(']') { None } else { text.rfind(':') };
        let (full_name, port) = text.split_at(colon.unwrap_or(text.len()));
        let name = full_name.strip_suffix('.').unwrap_or(full_name);
        if !is_name(name) || !port.bytes().skip(1).all(|byte| byte.is_ascii_digit()) {
            return Err(INVALID);
        }
        let with_port = if name.len() == full_name.len() && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            written.clone()
        } else {
            HeaderValue::try_from(name.to_ascii_lowercase() + port).map_err(|_| INVALID)?
        };
        Ok(Self { with_port, name_bytes: name.len() })
    }

    /// Returns the host without the port.
    pub(super) fn name(&self) -> &str {
        str::from_utf8(&self.with_port.as_bytes()[..self.name_bytes]).unwrap_or_default()
    }
}

fn is_name(name: &str) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => {
            name.as_bytes().split(|byte| *byte == b'.').all(|label| !label.is_empty() && label.iter().all(is_plain))
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn host(version: Version, target: &str, lines: &[&str]) -> Result<Option<Host>, &'static str> {
        let request = Request::get(target).version(version);
        let request = lines.iter().fold(request, |request, line| request.header("host", line.as_bytes()));
        Host::from_request(&request.body(()).unwrap().into_parts().0)
    }

    #[test]
    fn request_host_is_validated_and_normalized() {
        for (version, target, lines, name, with_port) in [
            (Version::HTTP_11, "/", &["a.org:80"][..], "a.org", "a.org:80"),
            (Version::HTTP_11, "/", &["A.Org.:80"], "a.org", "a.org:80"),
            (Version::HTTP_11, "/", &["a.org."], "a.org", "a.org"),
            (Version::HTTP_11, "/", &["[2001:DB8::1]"], "[2001:db8::1]", "[2001:db8::1]"),
            (Version::HTTP_11, "/", &["[::1]:80"], "[::1]", "[::1]:80"),
            (Version::HTTP_11, "http://a.org/", &["b.org"], "a.org", "a.org"),
            (Version::HTTP_2, "https://A.org.:443/", &[], "a.org", "a.org:443"),
            (Version::HTTP_2, "/", &["a.org"], "a.org", "a.org"),
        ] {
            let found = host(version, target, lines).unwrap().unwrap();
            assert_eq!((found.name(), found.with_port.to_str().unwrap()), (name, with_port), "{target} {lines:?}");
        }
        assert!(host(Version::HTTP_10, "/", &[]).unwrap().is_none());
        assert!(host(Version::HTTP_2, "/", &[]).is_err() && host(Version::HTTP_11, "http://a.org/", &[]).is_err());
        assert!(host(Version::HTTP_11, "/", &[]).is_err() && host(Version::HTTP_11, "/", &["a", "b"]).is_err());
        for line in ["x\", for=1", "user@a", "", ".", "a..", ".a.org", "a b", "[x]", "a:b", "a:1:2", "*.a.org", "é"] {
            assert!(host(Version::HTTP_11, "/", &[line]).is_err(), "{line}");
        }
    }
}
