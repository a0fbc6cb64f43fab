//! Normalizes a request path for routing, and builds the path that the replica receives.
//!
//! Applications interpret paths differently. Some decode `%2F`, some treat `\` as `/`, and some merge slashes. A
//! request is routed as if its application did all of these. The prefix that selected the workload is forwarded exactly
//! as the workload's address spells it. The rest is forwarded as the client wrote it, because signatures and embedded
//! URLs depend on the exact bytes.

pub(crate) mod target;

use std::{borrow::Cow, iter};

use percent_encoding::percent_decode_str;
use postroad_cluster::workload::ingress::HttpAddress;

const ESCAPES_DIRECTORY: &str = "the request path escapes its directory";

/// A path without `..` segments.
#[derive(Debug)]
pub(super) struct RequestPath<'a> {
    /// The decoded path, without empty and `.` segments except for a trailing slash.
    pub(super) routed: Cow<'a, str>,
    /// The path as the client wrote it, with dot segments resolved if it contained `..`.
    written: Cow<'a, str>,
}

impl<'a> RequestPath<'a> {
    /// # Errors
    /// Fails if the input is not a path, escapes the root, or has a `..` that only some applications would resolve.
    pub(super) fn parse(path: &'a str) -> Result<Self, &'static str> {
        if !path.starts_with('/') && path != "*" {
            return Err("the request target is not a path");
        }
        if is_plain(path) {
            return Ok(Self { routed: path.into(), written: path.into() });
        }
        let written: Cow<'a, str> = if has_parent_segment(path) { resolve(path)?.into() } else { path.into() };
        let mut routed = String::with_capacity(written.len());
        for (segment, _) in segments(&written) {
            routed.push('/');
            routed.push_str(&decode(segment));
        }
        if routed.is_empty() || written.ends_with('/') {
            routed.push('/');
        }
        Ok(Self { routed: routed.into(), written })
    }

    /// Returns the path to forward to the workload at `address`, which must match this path.
    pub(super) fn upstream_path(&self, address: &HttpAddress) -> Cow<'_, str> {
        if matches!(self.routed, Cow::Borrowed(_)) && self.written.starts_with(&address.path) {
            return Cow::Borrowed(&self.written);
        }
        let Some((_, rest)) = segments(&self.written).take(address.segments().count()).last() else {
            // URL parsers read what follows two leading slashes as a host.
            return format!("/{}", self.written.trim_start_matches(['/', '\\'])).into();
        };
        match separator_bytes(rest.as_bytes()) {
            0 => address.path.clone().into(),
            bytes => format!("{}/{}", address.path, &rest[bytes..]).into(),
        }
    }
}

/// Whether all applications interpret the path the same way. This is true of nearly all paths.
fn is_plain(path: &str) -> bool {
    !path.as_bytes().windows(2).any(|pair| matches!(pair, [_, b'%' | b'\\'] | [b'/', b'/' | b'.']))
}

fn decode(segment: &str) -> Cow<'_, str> {
    percent_decode_str(segment).decode_utf8_lossy()
}

/// Returns the length of the separator at the start of `text`, or 0 if there is none.
const fn separator_bytes(text: &[u8]) -> usize {
    match text {
        [b'/' | b'\\', ..] => 1,
        [b'%', b'2', b'f' | b'F', ..] | [b'%', b'5', b'c' | b'C', ..] => 3,
        _ => 0,
    }
}

/// Iterates over the segments that matter for routing, each with the rest of the path.
fn segments(path: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = path;
    let all = iter::from_fn(move || {
        let text = (!rest.is_empty()).then(|| &rest[separator_bytes(rest.as_bytes())..])?;
        let end = (0..text.len()).find(|at| separator_bytes(&text.as_bytes()[*at..]) > 0).unwrap_or(text.len());
        rest = &text[end..];
        Some((&text[..end], rest))
    });
    all.filter(|(segment, _)| !segment.is_empty() && decode(segment) != ".")
}

/// Whether any application could find a `..` in the path. Servlet containers ignore everything after a `;` in a
/// segment.
fn has_parent_segment(path: &str) -> bool {
    segments(path).any(|(segment, _)| decode(segment).split(';').next() == Some(".."))
}

/// Resolves the dot segments between plain slashes (RFC 3986, 5.2.4).
fn resolve(path: &str) -> Result<String, &'static str> {
    let mut kept = Vec::new();
    let mut ends_with_dots = false;
    for segment in path.split('/').skip(1) {
        let decoded = decode(segment);
        ends_with_dots = matches!(&*decoded, "." | "..");
        if decoded == ".." {
            kept.pop().ok_or(ESCAPES_DIRECTORY)?;
        } else if !ends_with_dots {
            kept.push(segment);
        }
    }
    kept.extend(ends_with_dots.then_some(""));
    let resolved = format!("/{}", kept.join("/"));
    if has_parent_segment(&resolved) { Err(ESCAPES_DIRECTORY) } else { Ok(resolved) }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::ingress::Ingress;

    use super::*;

    fn addresses(text: &str) -> Vec<HttpAddress> {
        Ingress::parse(text).unwrap().http().to_vec()
    }

    fn best<'a>(addresses: &'a [HttpAddress], path: &str) -> &'a HttpAddress {
        addresses.iter().filter(|address| address.matches("", path)).max_by_key(|address| address.precedence()).unwrap()
    }

    #[test]
    fn equivalent_paths_route_to_the_same_workload() {
        let addresses = addresses("http://* http://*/shop http://*/shop/cart http://*/@kim http://*/a//b");
        for (path, address, passed) in [
            ("/", "", "/"),
            ("/shop", "/shop", "/shop"),
            ("/shop/", "/shop", "/shop/"),
            ("/%73hop", "/shop", "/shop"),
            ("//shop", "/shop", "/shop"),
            ("/./shop/", "/shop", "/shop/"),
            ("/x/../shop", "/shop", "/shop"),
            ("/x/%2E%2e/shop/y/..", "/shop", "/shop/"),
            ("/shop/../x", "", "/x"),
            ("/shop%2Fcart\\7", "/shop/cart", "/shop/cart/7"),
            ("/shop//%2e/cart", "/shop/cart", "/shop/cart"),
            ("/%40kim/x", "/@kim", "/@kim/x"),
            ("/a//b/c", "/a//b", "/a//b/c"),
            ("/a/b/c", "/a//b", "/a//b/c"),
            ("//other.org/shop", "", "/other.org/shop"),
            ("/\\other.org/shop", "", "/other.org/shop"),
            // The part that does not select the workload is forwarded unchanged.
            ("/shop/%2F/a%2fb/%7e/./https://c", "/shop", "/shop/%2F/a%2fb/%7e/./https://c"),
            ("/%2573hop", "", "/%2573hop"),
            ("/%%373hop/%ff%", "", "/%%373hop/%ff%"),
            ("/Shop", "", "/Shop"),
            ("/shop;id=1", "", "/shop;id=1"),
            ("/a/..b/c../.../é", "", "/a/..b/c../.../é"),
        ] {
            let parsed = RequestPath::parse(path).unwrap();
            let found = best(&addresses, &parsed.routed);
            assert_eq!((found.path.as_str(), &*parsed.upstream_path(found)), (address, passed), "{path}");
        }
        for path in ["", "shop", "/..", "/a/../..", "/a/..%2fb", "/a%2F../b", "/a/..\\b", "/a/..;x/b", "/a/.%2e%5Cb"] {
            assert!(RequestPath::parse(path).is_err(), "{path}");
        }
    }

    /// Interprets a path like an application with some of four quirks, one per bit of `habits`.
    fn read(path: &str, habits: u8) -> String {
        let has = |bit: u8| habits & (1 << bit) != 0;
        let path = if has(0) { decode(path).into_owned() } else { path.to_owned() };
        let path = if has(1) { path.replace('\\', "/") } else { path };
        let mut kept = Vec::new();
        for segment in path.split('/').skip(1) {
            match segment {
                "" if has(2) => {}
                "." if has(3) => {}
                ".." if has(3) => _ = kept.pop(),
                _ => kept.push(segment),
            }
        }
        format!("/{}", kept.join("/"))
    }

    #[test]
    fn forwarded_path_cannot_be_interpreted_as_another_workloads() {
        const PIECES: [&str; 16] =
            ["/", "/", "/", "/", "a", "a", "%61", "b", "b", ".", "..", "%2e", "%2F", "\\", "%5c", "%"];
        let addresses = addresses("http://* http://*/a http://*/a/b http://*/b/a/a");
        let mut below_root = 0;
        for seed in 0..20_000_u64 {
            let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mixed = (mixed ^ (mixed >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let pieces = (0..seed % 11).map(|index| PIECES[((mixed >> (60 - 4 * index)) & 15) as usize]);
            let path: String = iter::once("/").chain(pieces).collect();
            let Ok(parsed) = RequestPath::parse(&path) else {
                assert!(decode(&path).contains(".."), "seed {seed}: {path} was rejected");
                continue;
            };
            let address = best(&addresses, &parsed.routed);
            let passed = parsed.upstream_path(address);
            below_root += usize::from(!address.path.is_empty());
            for habits in 0..16 {
                let read = read(&passed, habits);
                assert_eq!(
                    best(&addresses, &read),
                    address,
                    "seed {seed}: {path} is passed as {passed}, read as {read}"
                );
            }
            let again = RequestPath::parse(&passed).unwrap();
            assert_eq!(again.upstream_path(address), passed, "seed {seed}: a second ingress changes {path} again");
        }
        assert!(below_root > 1_000, "{below_root}");
    }
}
