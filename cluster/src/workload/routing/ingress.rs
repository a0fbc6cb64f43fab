//! Ingress addresses, at which a node accepts a workload's traffic: either a TCP port or a set of HTTP addresses.

use core::{fmt, net::SocketAddr};

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use super::{backend::Backend, hsts::Hsts, request::ReplicaProtocol};
use crate::{
    address::{is_dns_name, listen_address},
    id::{LinkId, Name},
    refusal::{Refusal, code},
    workload::{
        container::is_engine_name,
        limits::{HTTP_ADDRESS_BYTES_MAX, HTTP_ADDRESSES_MAX, level_1},
    },
};

/// Where a node accepts the traffic of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ingress {
    /// Connections at this address.
    Port(SocketAddr),
    /// HTTP requests for these addresses, on the host's configured HTTP ports.
    Http(Vec<HttpAddress>),
}

/// A URL prefix, such as `https://example.org/shop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpAddress {
    /// Whether requests without TLS are redirected to HTTPS.
    pub is_secure: bool,
    /// The lowercase host name, or `None` to match every host. In `*.example.org`, the wildcard matches exactly one
    /// label, as in a certificate.
    pub host: Option<String>,
    /// The path prefix, without a trailing slash.
    pub path: String,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub hsts: Option<Hsts>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub redirect: Option<Redirect>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub backend: Backend,
}

/// The target of an address's redirect.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    pub is_secure: bool,
    pub host: String,
    /// Replaces the address's path prefix.
    pub path: String,
}

impl fmt::Display for Redirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", scheme(self.is_secure), self.host, self.path)
    }
}

pub(super) const fn scheme(is_secure: bool) -> &'static str {
    if is_secure { "https" } else { "http" }
}

fn invalid(address: &str, why: &str, hint: &str) -> Refusal {
    let shown: String = address.chars().take(80).collect();
    Refusal::new(code::ADDRESS_INVALID, format!("invalid address {shown:?}: {why}"), hint)
}

/// Rejects a redirect whose target is another redirect. Browsers would cache a loop even after it was fixed.
fn check_redirects(addresses: &[HttpAddress]) -> Result<(), Refusal> {
    for address in addresses {
        let Some(to) = &address.redirect else { continue };
        let next = addresses
            .iter()
            .filter(|address| address.matches(&to.host, &to.path))
            .max_by_key(|address| address.precedence());
        if next.is_some_and(|next| next.redirect.is_some()) {
            let hint = format!("Redirect to the final address, or serve {to} with an additional --from");
            return Err(invalid(&address.to_string(), "it redirects to another redirect", &hint));
        }
    }
    Ok(())
}

/// The stored form of one consumer's HTTP addresses: a single space-separated string.
///
/// Only this type knows that format. The addresses may be invalid until [`Self::parse`] has accepted them.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpAddresses<'a>(&'a str);

impl<'a> HttpAddresses<'a> {
    /// Returns `None` if the text specifies a port.
    #[must_use]
    pub fn new(text: &'a str) -> Option<Self> {
        text.contains("://").then_some(Self(text))
    }

    /// Each address as it was written.
    pub fn texts(self) -> impl Iterator<Item = &'a str> {
        self.0.split_whitespace()
    }

    /// Parses and validates all addresses.
    ///
    /// # Errors
    /// Returns `ADDRESS_INVALID`, with a description of the problem.
    pub fn parse(self) -> Result<Vec<HttpAddress>, Refusal> {
        let addresses = self.parse_each()?;
        check_redirects(&addresses)?;
        Ok(addresses)
    }

    /// Like [`Self::parse`], but for a subset of a consumer's addresses, whose redirects may point to the other
    /// addresses.
    ///
    /// # Errors
    /// Returns `ADDRESS_INVALID`, with a description of the problem.
    pub fn parse_each(self) -> Result<Vec<HttpAddress>, Refusal> {
        let mut addresses = Vec::new();
        for text in self.texts() {
            addresses.push(HttpAddress::parse(text)?);
        }
        if addresses.len() > HTTP_ADDRESSES_MAX {
            return Err(Refusal::new(
                code::ADDRESS_INVALID,
                format!("too many HTTP addresses: {} (the limit is {HTTP_ADDRESSES_MAX})", addresses.len()),
                "Use a wildcard such as https://*.example.org or https://*. Both require a certificate file",
            ));
        }
        Ok(addresses)
    }

    pub(crate) fn have_options(self) -> bool {
        self.0.contains('#')
    }

    /// Whether any address specifies a service or a port.
    pub(crate) fn have_backends(self) -> bool {
        self.0.contains("#service=") || self.0.contains("#port=")
    }

    pub(crate) fn have_wildcard(self) -> bool {
        self.texts().any(|address| address.split_once("://").is_some_and(|(_, rest)| rest.starts_with("*.")))
    }

    pub(crate) fn are_too_many_for_level_1(self) -> bool {
        self.texts().count() > level_1::HTTP_ADDRESSES_MAX
    }
}

impl fmt::Display for HttpAddresses<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// The listen port in a consumer's stored text, or `None` if the text contains HTTP addresses or is invalid.
pub(crate) fn listen_port(text: &str) -> Option<u16> {
    match HttpAddresses::new(text) {
        Some(_) => None,
        None => listen_address(text).ok().map(|address| address.port()),
    }
}

/// Rejects an HTTP address that `node` already routes elsewhere.
pub(crate) fn http_free<'a>(
    node: &str,
    addresses: &[HttpAddress],
    taken: impl Iterator<Item = (&'static str, &'a Name, &'a String)>,
) -> Result<(), Refusal> {
    for (kind, other, listen) in taken {
        let known = Ingress::parse(listen)?;
        if known.http().iter().any(|known| addresses.iter().any(|address| address.conflicts(known))) {
            return Err(Refusal::new(
                code::LISTEN_TAKEN,
                format!("{node} already routes requests for {listen} to {kind} {other}"),
                "Choose another name or path",
            ));
        }
    }
    Ok(())
}

impl Ingress {
    /// Whether the text specifies HTTP addresses instead of a port, regardless of whether it is valid.
    #[must_use]
    pub fn is_http(text: &str) -> bool {
        HttpAddresses::new(text).is_some()
    }

    /// Parses `ip:port`, or space-separated addresses such as `https://example.org/shop`.
    ///
    /// # Errors
    /// Returns `ADDRESS_INVALID`, with a description of the problem.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        match HttpAddresses::new(text) {
            Some(addresses) => addresses.parse().map(Self::Http),
            None => listen_address(text).map(Self::Port),
        }
    }

    /// The listen address, if the ingress has its own port.
    #[must_use]
    pub const fn port(&self) -> Option<SocketAddr> {
        match self {
            Self::Port(address) => Some(*address),
            Self::Http(_) => None,
        }
    }

    /// The HTTP addresses, if any.
    #[must_use]
    pub fn http(&self) -> &[HttpAddress] {
        match self {
            Self::Port(_) => &[],
            Self::Http(addresses) => addresses,
        }
    }
}

impl fmt::Display for HttpAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.url(), self.backend)?;
        self.hsts.iter().try_for_each(|hsts| write!(f, "{hsts}"))?;
        self.redirect.iter().try_for_each(|to| write!(f, "#redirect={to}"))
    }
}

/// The HTTP requests that a node forwards to one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutesView {
    /// The node's link with itself, on which the requests count as flows.
    pub own: LinkId,
    pub addresses: Vec<HttpAddress>,
    #[serde(default)]
    pub protocol: ReplicaProtocol,
    #[serde(default, with = "Since::<3>")]
    pub request_buffer_bytes: Option<u64>,
}

impl RoutesView {
    /// The routes of a consumer's ingress, or `None` if the ingress is a port.
    pub(crate) fn of(own: LinkId, ingress: &str) -> Option<Self> {
        let addresses = HttpAddresses::new(ingress)?.parse().ok()?;
        Some(Self { own, addresses, protocol: ReplicaProtocol::Auto, request_buffer_bytes: None })
    }
}

/// Formats the addresses in the syntax that [`Ingress::parse`] accepts.
impl fmt::Display for RoutesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
    }
}

impl HttpAddress {
    /// Parses a URL with its options. Each option starts with `#`, which cannot appear in a request.
    fn parse(text: &str) -> Result<Self, Refusal> {
        let hint = "Examples: https://example.org#hsts, https://example.org#hsts=86400,subdomains, \
                    https://api.example.org#service=api#port=8000 or \
                    https://www.example.org#redirect=https://example.org";
        let refuse = |why: &str| invalid(text, why, hint);
        let mut parts = text.split('#');
        let mut address = Self::parse_url(parts.next().unwrap_or_default())?;
        if text.len() > HTTP_ADDRESS_BYTES_MAX {
            return Err(refuse("it is too long"));
        }
        for option in parts {
            match option.split_once('=').map_or((option, None), |(key, value)| (key, Some(value))) {
                ("hsts", value) if address.hsts.is_none() => {
                    let is_ip = address.host.as_ref().is_some_and(|host| host.parse::<core::net::Ipv4Addr>().is_ok());
                    if !address.is_secure || is_ip {
                        return Err(refuse("browsers accept HSTS only with https:// and a host name"));
                    }
                    address.hsts = Some(Hsts::parse(value).map_err(|error| refuse(&error.to_string()))?);
                }
                ("redirect", Some(url)) if address.redirect.is_none() => {
                    let to = Self::parse_url(url)?;
                    let path = to.segments().flat_map(|segment| ["/", segment]).collect();
                    let is_exact = !to.is_wildcard() && to.segments().all(|segment| segment != "..");
                    let host =
                        to.host.filter(|_| is_exact).ok_or_else(|| refuse("a redirect cannot contain * or .."))?;
                    address.redirect = Some(Redirect { is_secure: to.is_secure, host, path });
                }
                ("service", Some(service)) if address.backend.service.is_empty() => {
                    if !is_engine_name(service) {
                        return Err(refuse("#service is not a valid service name"));
                    }
                    service.clone_into(&mut address.backend.service);
                }
                ("port", Some(digits)) if address.backend.port.is_none() => {
                    let Ok(port @ 1..) = digits.parse::<u16>() else {
                        return Err(refuse("#port must be a number from 1 to 65535"));
                    };
                    address.backend.port = Some(port);
                }
                _ => {
                    return Err(refuse("only #service, #port, #hsts and #redirect are allowed, each once"));
                }
            }
        }
        if address.redirect.is_some() && address.backend != Backend::default() {
            return Err(refuse("#redirect cannot be combined with #service or #port"));
        }
        Ok(address)
    }

    fn parse_url(text: &str) -> Result<Self, Refusal> {
        let refuse = |why: &str, hint: &str| invalid(text, why, hint);
        let examples = "Examples: https://example.org, http://example.org/shop, or http://* to match any host name";
        let (is_secure, rest) = match text.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https") => {
                return Err(refuse("the scheme contains capitals", "Write http:// or https:// in lower case"));
            }
            _ => return Err(refuse("it must start with http:// or https://", examples)),
        };
        if text.len() > HTTP_ADDRESS_BYTES_MAX {
            return Err(refuse("it is too long", examples));
        }
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if host.contains(',') {
            return Err(refuse("the host contains a comma", "Use a separate --from for each address"));
        }
        if !host.is_ascii() {
            let hint = "Use Punycode for international names, such as xn--bcher-kva.example for bücher.example";
            return Err(refuse("the host contains non-ASCII characters", hint));
        }
        if host.contains(':') {
            let hint = "Remove the port. Each host sets its own in [http] of its postroad.toml. To select a \
                        container's port, append #port=PORT to the address";
            return Err(refuse("it must not include a port", hint));
        }
        let name = host.strip_prefix("*.").unwrap_or(host);
        if host != "*" && name.contains('*') {
            let hint =
                "Use * as the entire first label, as in https://*.example.org, or http://* to match any host name";
            return Err(refuse("* is allowed only as the first label of the host", hint));
        }
        if host != "*" && !is_dns_name(name) && host.parse::<core::net::Ipv4Addr>().is_err() {
            return Err(refuse("the host must be a valid name or *", examples));
        }
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'?' | b'#' | b'%' | b'\\' | b'"');
        if !path.bytes().all(is_plain) {
            return Err(refuse("the path contains invalid characters", examples));
        }
        let host = (host != "*").then(|| host.to_ascii_lowercase());
        let path = path.trim_end_matches('/').to_owned();
        Ok(Self { is_secure, host, path, hsts: None, redirect: None, backend: Backend::default() })
    }

    /// The address without its options.
    #[doc(hidden)]
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}{}", scheme(self.is_secure), self.host.as_deref().unwrap_or("*"), self.path)
    }

    /// Whether its host is a name such as `*.example.org`.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host.as_deref().is_some_and(|host| host.starts_with("*."))
    }

    /// The segments of its path that remain when a request's path is normalized.
    pub fn segments(&self) -> impl Iterator<Item = &str> {
        self.path.split('/').filter(|segment| !matches!(*segment, "" | "."))
    }

    /// Whether a request to this host and normalized path matches the address.
    #[must_use]
    pub fn matches(&self, host: &str, path: &str) -> bool {
        let rest = || self.segments().try_fold(path, |rest, segment| rest.strip_prefix('/')?.strip_prefix(segment));
        self.matches_host(host) && rest().is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn matches_host(&self, host: &str) -> bool {
        self.host.as_deref().is_none_or(|own| match own.strip_prefix("*.") {
            Some(parent) => host.split_once('.').is_some_and(|(_, rest)| parent.eq_ignore_ascii_case(rest)),
            None => own.eq_ignore_ascii_case(host),
        })
    }

    /// The priority of this address when several match a request. The highest value wins: an exact name beats a
    /// wildcard name, which beats `*`, and the deepest path breaks ties.
    #[must_use]
    pub fn precedence(&self) -> (bool, bool, usize, usize) {
        let (has_host, path_bytes) = self.specificity();
        (has_host, !self.is_wildcard(), self.segments().count(), path_bytes)
    }

    /// Whether it has a host, and the length of its path.
    #[must_use]
    pub const fn specificity(&self) -> (bool, usize) {
        (self.host.is_some(), self.path.len())
    }

    /// Whether both addresses match the same requests.
    #[must_use]
    pub fn conflicts(&self, other: &Self) -> bool {
        (&self.host, &self.path) == (&other.host, &other.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::BackendId;

    fn http(text: &str) -> Vec<HttpAddress> {
        Ingress::parse(text).unwrap().http().to_vec()
    }

    // The most specific matching address gets the request.
    #[test]
    fn request_is_routed_to_the_most_specific_address() {
        let addresses = http(
            "http://* https://Example.org http://example.org/shop/ http://*/shop/cart https://*.Example.org \
             http://*.example.org/shop http://www.example.org http://example.org/a//./b",
        );
        for (host, path, found) in [
            ("example.org", "/", Some(1)),
            ("EXAMPLE.ORG", "/shopping", Some(1)),
            ("example.org", "/shop", Some(2)),
            ("example.org", "/shop/cart/7", Some(2)),
            ("other.org", "/shop/cart", Some(3)),
            ("other.org", "/shop", Some(0)),
            ("a.example.org", "/", Some(4)),
            ("A.EXAMPLE.org", "/shop/cart", Some(5)),
            ("www.example.org", "/shop", Some(6)),
            ("a.b.example.org", "/", Some(0)),
            ("aexample.org", "/", Some(0)),
            ("example.org", "/a/b/c", Some(7)),
            ("example.org", "/ax/b", Some(1)),
            ("", "*", None),
        ] {
            let meant = addresses.iter().enumerate().filter(|(_, address)| address.matches(host, path));
            let best = meant.max_by_key(|(_, address)| address.precedence()).map(|(index, _)| index);
            assert_eq!(best, found, "{host}{path}");
        }
        assert!(addresses[1].is_secure && !addresses[2].is_secure);
    }

    #[test]
    fn stored_text_parses_as_http_addresses_or_a_port() {
        let text = " http://a.org  https://*.b.org/shop";
        let addresses = HttpAddresses::new(text).unwrap();
        assert_eq!(addresses.to_string(), text);
        assert!(addresses.texts().eq(["http://a.org", "https://*.b.org/shop"]));
        assert!(addresses.have_wildcard() && !addresses.are_too_many_for_level_1());
        assert_eq!(listen_port(text), None);
        assert_eq!(HttpAddresses::new("127.0.0.1:80"), None);
        assert_eq!(listen_port("127.0.0.1:80"), Some(80));
    }

    #[test]
    fn routes_round_trip_through_text() {
        let routes = RoutesView::of(LinkId(1), " http://*  https://Example.org/shop/ http://10.0.0.1/a//b").unwrap();
        assert_eq!(routes.to_string(), "http://* https://example.org/shop http://10.0.0.1/a//b");
        assert_eq!(RoutesView::of(LinkId(1), &routes.to_string()), Some(routes));
        assert_eq!(RoutesView::of(LinkId(1), "127.0.0.1:80"), None);
    }

    #[test]
    fn hsts_options_produce_a_header_and_round_trip_through_text() {
        for (options, header) in [
            ("#hsts", "max-age=31536000"),
            ("#hsts=0", "max-age=0"),
            ("#hsts=subdomains,300", "max-age=300; includeSubDomains"),
            ("/#redirect=https://B.org/c/#hsts=preload,subdomains", "max-age=31536000; includeSubDomains; preload"),
        ] {
            let read = http(&format!("https://a.org{options}"));
            assert_eq!(read[0].hsts.unwrap().header(), header);
            assert_eq!(http(&read[0].to_string()), read);
        }
    }

    #[test]
    fn an_address_names_a_service_a_port_or_both() {
        for (options, service, port) in [
            ("", "", None),
            ("#service=my_api", "my_api", None),
            ("#port=9001", "", Some(9001)),
            ("/v1#port=8000#hsts#service=api", "api", Some(8000)),
        ] {
            let read = http(&format!("https://a.org{options}"));
            assert_eq!(read[0].backend, Backend { service: service.to_owned(), port });
            assert_eq!(read[0].backend.id() == BackendId::MAIN, options.is_empty());
            assert_eq!(http(&read[0].to_string()), read);
        }
        assert_eq!(http("http://a#service=api#port=8000")[0].backend.id(), BackendId(0xcef3_4ea4_d2a4_bd18));
    }

    #[test]
    fn rejects_invalid_addresses() {
        assert_eq!(Ingress::parse("127.0.0.1:80").unwrap().port().unwrap().port(), 80);
        let too_many = "http://a ".repeat(HTTP_ADDRESSES_MAX + 1);
        for (text, reason) in [
            ("ftp://example.org", "must start with http:// or https://"),
            ("http://example.org:8080", "must not include a port"),
            ("http://", "must be a valid name or *"),
            ("http://a b://", "must start with http:// or https://"),
            ("http://exämple.org", "non-ASCII"),
            ("HTTPS://example.org", "contains capitals"),
            ("https://a.org,https://b.org", "contains a comma"),
            ("http://a.*.org", "only as the first label"),
            ("http://*a.org", "only as the first label"),
            ("http://*.*.org", "only as the first label"),
            ("http://*.", "must be a valid name or *"),
            ("http://*.10.0.0.1", "must be a valid name or *"),
            ("http://example.org/a?b", "invalid characters"),
            (too_many.as_str(), "too many HTTP addresses: 65"),
            ("example.org", "expected ip:port"),
            ("http://a.org#hsts", "only with https://"),
            ("https://10.0.0.1#hsts", "and a host name"),
            ("https://a.org#hsts=1y", "duration in seconds"),
            ("https://a.org#hsts=1,2", "duration in seconds"),
            ("https://a.org#hsts=preload", "requires subdomains"),
            ("https://a.org#hsts=5,subdomains,preload", "at least one year"),
            ("https://a.org#hsts#hsts", "each once"),
            ("https://a.org#top", "only #service, #port, #hsts and #redirect"),
            ("https://a.org#service=", "not a valid service name"),
            ("https://a.org#service=api:8000", "not a valid service name"),
            ("https://a.org#port=0", "from 1 to 65535"),
            ("https://a.org#port=1#port=2", "each once"),
            ("https://a.org#port=1#redirect=https://b.org", "cannot be combined with #service or #port"),
            ("https://a.org#redirect=b.org", "must start with http:// or https://"),
            ("https://a.org#redirect=https://*.b.org", "cannot contain *"),
            ("https://a.org/b#redirect=https://a.org/c/../b", "or .."),
            ("https://a.org/b#redirect=https://a.org//b/c", "redirects to another redirect"),
            ("http://a.org#redirect=http://b.org http://b.org#redirect=http://a.org", "redirects to another redirect"),
        ] {
            let refusal = Ingress::parse(text).unwrap_err();
            assert!(refusal.code == code::ADDRESS_INVALID && refusal.message.contains(reason), "{refusal}");
        }
    }
}
