//! Rewrites the headers of a forwarded request. It adds headers that describe the client and removes hop-by-hop
//! headers.

use std::net::{IpAddr, SocketAddr};

use hyper::{
    HeaderMap, Version,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};

use super::{
    downstream::client::{Client, address_text},
    host::Host,
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(super) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Headers that only this host may set.
const RESERVED_HEADERS: [&str; 6] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "x-request-id"];

/// Headers from which frameworks build their own URLs, so that only a trusted proxy may set them.
const PROXY_ONLY_HEADERS: [&str; 6] = [
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
];

/// Further headers from which frameworks take the client's address. A proxy sets at most a few of them and passes on
/// the others as the client sent them, so they are forwarded only if they agree with [`Origin::client`].
const CLIENT_ADDRESS_HEADERS: [&str; 13] = [
    "cf-connecting-ip",
    "client-ip",
    "fastly-client-ip",
    "fly-client-ip",
    "forwarded-for",
    "true-client-ip",
    "x-appengine-user-ip",
    "x-azure-clientip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-forwarded",
    "x-original-forwarded-for",
];

/// The longest request id that is taken from a trusted proxy.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Metadata about where a request came from and which host it is for.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    /// The client's address, as reported by trusted proxies if there are any.
    pub(super) client: IpAddr,
    /// Whether the client's connection has TLS.
    pub(super) is_secure: bool,
    /// The request id, which identifies the request in both the application's log and the access log.
    pub(super) id: HeaderValue,
    host: Option<Host>,
    /// How many entries at the end of `X-Forwarded-For` were written by trusted proxies. The client chose the others.
    trusted_entries: usize,
}

impl Origin {
    pub(super) fn from_request(client: &Client, headers: &HeaderMap, host: Option<Host>) -> Self {
        let mut address = client.address;
        let mut is_secure = client.has_tls;
        let mut id = None;
        let mut trusted_entries = 0;
        if client.is_proxy {
            // Each proxy appends the address that it sees, so the last address that is not a trusted proxy is the
            // client.
            for named in elements(headers, FORWARDED_FOR).rev().map_while(parse_address) {
                address = named;
                trusted_entries += 1;
                if !client.policy.trusted.contains(named) {
                    break;
                }
            }
            // The first of the trusted proxies saw the client's protocol.
            if let Some(protocol) = last_elements(headers, FORWARDED_PROTO, trusted_entries.max(1)).next() {
                is_secure = is_one_of(protocol, &["https", "wss"]);
            }
            let is_usable = |id: &&HeaderValue| (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.to_str().is_ok();
            id = headers.get(REQUEST_ID).filter(is_usable).cloned();
        }
        let id = id.unwrap_or_else(|| client.policy.next_request_id());
        Self { client: address, is_secure, id, host, trusted_entries }
    }

    /// Returns the request's host name without the port, or an empty string if it has none.
    pub(super) fn host(&self) -> &str {
        self.host.as_ref().map_or("", Host::name)
    }

    pub(super) fn id_text(&self) -> &str {
        self.id.to_str().unwrap_or_default()
    }

    const fn protocol(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    /// The value of `Forwarded` (RFC 7239), given the client's address as text.
    fn forwarded(&self, client: &HeaderValue) -> HeaderValue {
        let (open, close) = if self.client.is_ipv6() { ("for=\"[", "]\"") } else { ("for=", "") };
        let (before, host, after) =
            self.host.as_ref().map_or(("", &[][..], ""), |host| (";host=\"", host.with_port.as_bytes(), "\""));
        concatenated(&[
            open.as_bytes(),
            client.as_bytes(),
            close.as_bytes(),
            before.as_bytes(),
            host,
            after.as_bytes(),
            b";proto=",
            self.protocol().as_bytes(),
        ])
    }
}

/// Concatenates parts of header values into one value.
fn concatenated(parts: &[&[u8]]) -> HeaderValue {
    HeaderValue::from_maybe_shared(bytes::Bytes::from(parts.concat())).expect("the parts are valid in a header")
}

/// Iterates over the elements of a list header, which may span several lines. Elements are returned as bytes, so that
/// one invalid element does not hide the others.
fn elements(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &[u8]> {
    let all = headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    all.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}

/// Iterates over the last `count` elements of a list header.
fn last_elements(headers: &HeaderMap, name: HeaderName, count: usize) -> impl Iterator<Item = &[u8]> {
    let surplus = elements(headers, name.clone()).count().saturating_sub(count);
    elements(headers, name).skip(surplus)
}

/// Joins elements into the value of a list header.
fn list<'a>(elements: impl Iterator<Item = &'a [u8]>) -> HeaderValue {
    let parts: Vec<&[u8]> = elements.flat_map(|element| [&b", "[..], element]).skip(1).collect();
    concatenated(&parts)
}

fn is_one_of(element: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| element.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses an element of `X-Forwarded-For`. Some proxies add a port or brackets.
fn parse_address(element: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(element).ok()?;
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = bare.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|with_port| with_port.ip()));
    Some(address.ok()?.to_canonical())
}

/// Whether an upgrade to `protocol` is allowed. After an upgrade to HTTP or TLS, a client could send requests that
/// bypass the ingress. Applications strip various bytes from protocol names, so the name may contain only plain
/// characters.
fn may_switch_to(protocol: &[u8]) -> bool {
    let name = protocol.split(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default();
    let is_plain = protocol.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._+/".contains(byte));
    is_plain && !is_one_of(name, &["", "h2c", "h2", "http", "tls"])
}

/// Whether a 101 response names only allowed protocols.
pub(super) fn is_allowed_switch(headers: &HeaderMap) -> bool {
    elements(headers, header::UPGRADE).all(may_switch_to)
}

/// Returns the allowed protocols among those that the client wants to upgrade to.
pub(super) fn requested_upgrade(head: &Parts) -> Option<HeaderValue> {
    let headers = &head.headers;
    let is_wanted = headers.contains_key(header::UPGRADE)
        && head.version != Version::HTTP_2
        && elements(headers, header::CONNECTION).any(|option| is_one_of(option, &["upgrade"]));
    let protocols = is_wanted.then(|| elements(headers, header::UPGRADE))?.filter(|protocol| may_switch_to(protocol));
    Some(list(protocols)).filter(|protocols| !protocols.is_empty())
}

/// Whether an `Upgrade` header names only the WebSocket protocol.
pub(super) fn is_websocket(protocols: &HeaderValue) -> bool {
    is_one_of(protocols.as_bytes(), &["websocket"])
}

/// Whether the client waits for `100 Continue` before it sends the body (RFC 9110, 10.1.1).
pub(super) fn awaits_continue(headers: &HeaderMap) -> bool {
    elements(headers, header::EXPECT).any(|expected| is_one_of(expected, &["100-continue"]))
}

/// Removes hop-by-hop headers (RFC 9110, 7.6.1).
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let options = elements(headers, header::CONNECTION).filter(|option| !is_one_of(option, &["close", "keep-alive"]));
    let named: Vec<HeaderName> = options.filter_map(|name| HeaderName::from_bytes(name).ok()).collect();
    for name in named {
        headers.remove(name);
    }
    remove_where(headers, |name| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-authorization"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
        )
    });
}

/// Most heads have nothing to remove, and one pass over their names is cheaper than a lookup per unwanted name.
fn remove_where(headers: &mut HeaderMap, should_remove: impl Fn(&str) -> bool) {
    while let Some(name) = headers.keys().find(|name| should_remove(name.as_str())).cloned() {
        headers.remove(name);
    }
}

/// Whether `name` is one of the `known` names. Many applications treat `X_Real_IP` as `X-Real-IP`.
fn is_among(name: &str, known: &[&str]) -> bool {
    let plain = || name.bytes().map(|byte| if byte == b'_' { b'-' } else { byte });
    known.iter().any(|known| known.len() == name.len() && plain().eq(known.bytes()))
}

/// Whether the sender is not allowed to set this header.
fn is_spoofable(name: &str, is_from_proxy: bool) -> bool {
    name.starts_with(['f', 'x'])
        && (is_among(name, &RESERVED_HEADERS)
            || is_among(name, &PROXY_ONLY_HEADERS) && (!is_from_proxy || name.contains('_')))
}

/// Removes the [`CLIENT_ADDRESS_HEADERS`] that contain anything other than the client's address.
fn remove_false_addresses(headers: &mut HeaderMap, client: IpAddr) {
    let is_false = |(name, value): &(&HeaderName, &HeaderValue)| {
        is_among(name.as_str(), &CLIENT_ADDRESS_HEADERS) && parse_address(value.as_bytes()) != Some(client)
    };
    while let Some(name) = headers.iter().find(is_false).map(|(name, _)| name.clone()) {
        headers.remove(name);
    }
}

/// Cuts each of the [`PROXY_ONLY_HEADERS`] to its last entries, because each trusted proxy appends at most one.
fn remove_untrusted_entries(headers: &mut HeaderMap, proxies: usize) {
    for name in PROXY_ONLY_HEADERS.map(HeaderName::from_static) {
        if elements(headers, name.clone()).nth(proxies).is_some() {
            let trusted = list(last_elements(headers, name.clone(), proxies));
            headers.insert(name, trusted);
        }
    }
}

/// Removes forbidden fields from request trailers, because some applications merge trailers into the headers.
pub(super) fn clean_trailers(trailers: &mut HeaderMap) {
    remove_where(trailers, |name| {
        name == "host" || is_spoofable(name, false) || is_among(name, &CLIENT_ADDRESS_HEADERS)
    });
}

/// Rewrites a request's headers for the replica. `Via` is not added, because nginx does not compress responses to
/// requests that have it.
pub(super) fn rewrite_request(head: &mut Parts, client: &Client, origin: &Origin) {
    let upgrade = requested_upgrade(head);
    let headers = &mut head.headers;
    let takes_trailers = elements(headers, header::TE).any(|coding| is_one_of(coding, &["trailers"]));
    let (address, chain) = if origin.client == client.address {
        (client.address_text.clone(), client.address_text.clone())
    } else {
        let trusted = last_elements(headers, FORWARDED_FOR, origin.trusted_entries);
        (address_text(origin.client), list(trusted.chain([client.address_text.as_bytes()])))
    };
    remove_hop_by_hop(headers);
    remove_where(headers, |name| name == "expect" || is_spoofable(name, client.is_proxy));
    remove_false_addresses(headers, origin.client);
    if client.is_proxy {
        remove_untrusted_entries(headers, origin.trusted_entries.max(1));
    }
    join_cookies(headers);
    // Otherwise the map would grow and rehash twice below.
    headers.reserve(RESERVED_HEADERS.len() + 2);
    if let Some(protocols) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocols);
    }
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    if let Some(host) = &origin.host {
        headers.insert(header::HOST, host.with_port.clone());
        headers.insert(FORWARDED_HOST, host.with_port.clone());
    } else {
        // The replica receives HTTP/1.1, which requires it to reject a request without a host.
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
    }
    headers.insert(FORWARDED_FOR, chain);
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(origin.protocol()));
    headers.insert(header::FORWARDED, origin.forwarded(&address));
    headers.insert(REAL_IP, address);
    headers.insert(REQUEST_ID, origin.id.clone());
}

/// Joins cookie fields into one. HTTP/2 may send each cookie as a separate field, but HTTP/1.1 requires a single line
/// (RFC 9113, 8.2.3). An application that receives several lines joins them with commas or keeps only one.
fn join_cookies(headers: &mut HeaderMap) {
    let fields = headers.get_all(header::COOKIE);
    if fields.iter().nth(1).is_some() {
        let fields = fields.iter().map(HeaderValue::as_bytes).filter(|field| !field.is_empty());
        let parts: Vec<&[u8]> = fields.flat_map(|field| [&b"; "[..], field]).skip(1).collect();
        let line = concatenated(&parts);
        headers.insert(header::COOKIE, line);
    }
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;
    use crate::downstream::client::tests::client;

    const STRANGER: &str = "192.0.2.7";
    const PROXY: &str = "10.0.0.1";

    fn head(headers: &[(&str, &str)]) -> Parts {
        let request = Request::get("/").header("host", "Example.org.:8080");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        request.body(()).unwrap().into_parts().0
    }

    fn passed(peer: &str, headers: &[(&str, &str)]) -> (Origin, HeaderMap) {
        let mut head = head(headers);
        let client = client(peer);
        let origin = Origin::from_request(&client, &head.headers, Host::from_request(&head).unwrap());
        rewrite_request(&mut head, &client, &origin);
        (origin, head.headers)
    }

    #[test]
    fn client_cannot_spoof_its_address() {
        let claimed = [
            ("x-forwarded-for", "6.6.6.6, 192.0.2.8, 10.0.0.2"),
            ("x-forwarded-proto", "https"),
            ("x-request-id", "own"),
            ("x-real-ip", "10.9.9.9"),
            ("x-forwarded-port", "444"),
            ("x-forwarded-prefix", "/a"),
            ("x-forwarded-user", "kim"),
            ("x_forwarded_for", "10.9.9.9"),
            ("x-forwarded_port", "555"),
            ("x-real_ip", "10.9.9.9"),
            ("true-client-ip", "10.9.9.9"),
        ];
        let (origin, headers) = passed(STRANGER, &claimed);
        assert_eq!((origin.client.to_string().as_str(), origin.is_secure, origin.id.len()), (STRANGER, false, 16));
        assert!(headers["x-forwarded-for"] == STRANGER && headers["x-real-ip"] == STRANGER, "{headers:?}");
        assert_eq!(headers["forwarded"], "for=192.0.2.7;host=\"example.org:8080\";proto=http");
        assert!(!headers.contains_key("x-forwarded-port") && !headers.contains_key("x-forwarded-prefix"));
        assert!(headers.contains_key("x-forwarded-user") && !headers.keys().any(|name| name.as_str().contains('_')));

        let (origin, headers) = passed(PROXY, &claimed);
        assert_eq!(
            (origin.client.to_string().as_str(), origin.is_secure, origin.id_text()),
            ("192.0.2.8", true, "own")
        );
        assert_eq!(headers["x-forwarded-for"], "192.0.2.8, 10.0.0.2, 10.0.0.1");
        assert!(headers["x-forwarded-port"] == "444" && !headers.keys().any(|name| name.as_str().contains('_')));

        let mut trailers = head(&claimed).headers;
        clean_trailers(&mut trailers);
        assert_eq!(trailers.keys().collect::<Vec<_>>(), ["x-forwarded-user"]);
    }

    #[test]
    fn parses_forwarded_headers_from_chained_proxies() {
        for (lines, expected) in [
            (&["192.0.2.8:51234"][..], "192.0.2.8"),
            (&["[2001:db8::1]:443, 10.0.0.2:80"], "2001:db8::1"),
            (&["[2001:db8::1]"], "2001:db8::1"),
            (&["::ffff:192.0.2.8"], "192.0.2.8"),
            (&["6.6.6.6", "é, 192.0.2.8"], "192.0.2.8"),
            (&["6.6.6.6, unknown"], PROXY),
            (&["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
        ] {
            let sent: Vec<_> = lines.iter().map(|line| ("x-forwarded-for", *line)).collect();
            assert_eq!(passed(PROXY, &sent).1["x-real-ip"], expected, "{lines:?}");
        }
        for (protocols, expected) in [("https, https", "https"), ("HTTPS,http", "https"), ("http, https", "http")] {
            let sent = [("x-forwarded-for", "192.0.2.8, 10.0.0.2"), ("x-forwarded-proto", protocols)];
            assert_eq!(passed(PROXY, &sent).1["x-forwarded-proto"], expected);
        }
        let (_, headers) = passed(PROXY, &[("x-forwarded-for", "2001:db8::1"), ("via", "2 cdn")]);
        assert_eq!(headers["forwarded"], "for=\"[2001:db8::1]\";host=\"example.org:8080\";proto=http");
        assert_eq!(headers.get_all("via").iter().collect::<Vec<_>>(), ["2 cdn"]);
    }

    #[test]
    fn entries_from_before_the_trusted_proxies_are_not_passed_on() {
        for (lines, expected) in [
            (&["6.6.6.6, 192.0.2.8"][..], "192.0.2.8, 10.0.0.1"),
            (&["6.6.6.6", "192.0.2.8", "10.0.0.2"], "192.0.2.8, 10.0.0.2, 10.0.0.1"),
            (&["10.0.0.9, 192.0.2.8"], "192.0.2.8, 10.0.0.1"),
            (&["<script>,, 192.0.2.8"], "192.0.2.8, 10.0.0.1"),
            (&["6.6.6.6, unknown, 10.0.0.2"], "10.0.0.2, 10.0.0.1"),
            (&["6.6.6.6, unknown"], PROXY),
        ] {
            let sent: Vec<_> = lines.iter().map(|line| ("x-forwarded-for", *line)).collect();
            let (_, headers) = passed(PROXY, &sent);
            assert_eq!(headers.get_all("x-forwarded-for").iter().collect::<Vec<_>>(), [expected], "{lines:?}");
        }
        for (name, sent, expected) in [
            ("forwarded", "for=6.6.6.6, for=192.0.2.8", "for=192.0.2.8;host=\"example.org:8080\";proto=http"),
            ("x-forwarded-host", "evil.example, example.org", "example.org:8080"),
            ("x-forwarded-proto", "https, http", "http"),
            ("x-forwarded-port", "666, 80", "80"),
            ("x-forwarded-prefix", "//evil.example, /shop", "/shop"),
        ] {
            let (_, headers) = passed(PROXY, &[("x-forwarded-for", "6.6.6.6, 192.0.2.8"), (name, sent)]);
            assert_eq!(headers.get_all(name).iter().collect::<Vec<_>>(), [expected], "{name}");
        }
    }

    #[test]
    fn other_address_headers_are_passed_on_only_if_they_name_the_client() {
        for name in ["cf-connecting-ip", "client-ip", "true-client-ip", "x-client-ip", "x_client_ip"] {
            for (peer, values, is_kept) in [
                (STRANGER, &["192.0.2.8"][..], false),
                (PROXY, &["6.6.6.6"], false),
                (PROXY, &["6.6.6.6, 192.0.2.8"], false),
                (PROXY, &["192.0.2.8", "6.6.6.6"], false),
                (PROXY, &["192.0.2.8"], true),
            ] {
                let mut sent = vec![("x-forwarded-for", "192.0.2.8")];
                sent.extend(values.iter().map(|value| (name, *value)));
                assert_eq!(passed(peer, &sent).1.contains_key(name), is_kept, "{name}: {values:?} from {peer}");
            }
        }
    }

    #[test]
    fn strips_hop_by_hop_headers() {
        let sent = [
            ("connection", "close, X-Secret, Host, TE"),
            ("x-secret", "1"),
            ("te", "gzip, Trailers"),
            ("trailer", "x-sum"),
        ];
        let (_, headers) = passed(STRANGER, &sent);
        assert!(!headers.contains_key("x-secret") && !headers.contains_key("connection"));
        assert!(headers["te"] == "trailers" && headers["trailer"] == "x-sum" && headers["host"] == "example.org:8080");
        assert!(!passed(STRANGER, &[("te", "gzip")]).1.contains_key("te"));
        for (requested, expected) in [
            ("WebSocket", Some("WebSocket")),
            ("tailscale-control-protocol", Some("tailscale-control-protocol")),
            ("h2c, SPDY/3.1,tcp", Some("SPDY/3.1, tcp")),
            ("h2c", None),
            ("h2c\u{a0}, \"h2c\", -h2c, tcp h2c", None),
            ("H2C-14, HTTP/2.0, TLS/1.2", None),
        ] {
            let (_, headers) = passed(STRANGER, &[("connection", "keep-alive, Upgrade"), ("upgrade", requested)]);
            assert_eq!(headers.get("upgrade").map(|value| value.to_str().unwrap()), expected);
            assert_eq!(headers.contains_key("connection"), expected.is_some());
        }
    }

    #[test]
    fn joins_cookies_into_one_header_in_order() {
        for (fields, expected) in [
            (&[][..], &[][..]),
            (&["a=1; b=2"], &["a=1; b=2"]),
            (&["b=2", "", "a=1,5; c=3", "name=Zoë"], &["b=2; a=1,5; c=3; name=Zoë"]),
        ] {
            let sent: Vec<_> = fields.iter().map(|field| ("cookie", *field)).collect();
            let (_, headers) = passed(STRANGER, &sent);
            let lines = headers.get_all("cookie").iter().map(|line| str::from_utf8(line.as_bytes()).unwrap());
            assert_eq!(lines.collect::<Vec<_>>(), expected);
        }
    }
}
