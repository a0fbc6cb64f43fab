//! URL query strings. All page filters are stored in the query, so that a view can be shared by its URL.

use std::{collections::BTreeMap, fmt::Write as _};

/// The maximum query size. It is more than the filters of any page need.
const QUERY_BYTES_MAX: usize = 4 << 10;

/// Key-value pairs, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(BTreeMap<String, String>);

impl Query {
    /// Parses `text`, the part of a URL after the question mark. Keys with an empty or missing value are dropped. A
    /// query that is too long is treated as empty.
    pub fn parse(text: &str) -> Self {
        if text.len() > QUERY_BYTES_MAX {
            return Self::default();
        }
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(key), decode(value))
        });
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Returns the value of `key`, or an empty string if the key is missing.
    pub fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// Returns the value of `key` as a number.
    pub fn number(&self, key: &str) -> Option<u64> {
        self.get(key).parse().ok()
    }

    /// Returns a copy with `key` set to `value`. An empty value removes the key.
    #[must_use]
    pub fn with(&self, key: &str, value: &str) -> Self {
        let mut pairs = self.0.clone();
        pairs.remove(key);
        if !value.is_empty() {
            pairs.insert(key.to_owned(), value.to_owned());
        }
        Self(pairs)
    }

    /// Returns a copy that contains only the given keys.
    #[must_use]
    pub fn only(&self, keys: &[&str]) -> Self {
        Self(
            self.0
                .iter()
                .filter(|(key, _)| keys.contains(&key.as_str()))
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect(),
        )
    }

    /// Iterates over all key-value pairs.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns the encoded `path` with this query appended.
    pub fn address(&self, path: &str) -> String {
        let mut text = encode(path, true);
        for (index, (key, value)) in self.0.iter().enumerate() {
            text.push(if index == 0 { '?' } else { '&' });
            text.extend([&encode(key, false), "=", &encode(value, false)]);
        }
        text
    }
}

/// Percent-encodes `text`. Slashes and commas are preserved, and so are colons in a path.
pub(crate) fn encode(text: &str, path: bool) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        let plain = byte.is_ascii_alphanumeric() || b"-_.~/,".contains(&byte) || (path && b":".contains(&byte));
        if plain {
            encoded.push(byte as char);
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

/// Decodes the output of `encode` and of HTML forms. Invalid UTF-8 is converted to replacement characters.
pub fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, more @ ..] = rest {
        let hex = |byte: u8| (byte as char).to_digit(16);
        match (first, more) {
            (b'+', _) => bytes.push(b' '),
            (b'%', [high, low, after @ ..]) if hex(*high).is_some() && hex(*low).is_some() => {
                bytes.push((hex(*high).unwrap_or(0) * 16 + hex(*low).unwrap_or(0)) as u8);
                rest = after;
                continue;
            }
            (byte, _) => bytes.push(*byte),
        }
        rest = more;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_encoding_round_trips() {
        let query = Query::default().with("q", "a b&c=ä%").with("open", "node,node/sessions").with("at", "7");
        let address = query.address("/actor/node/relay-1");
        assert_eq!(address, "/actor/node/relay-1?at=7&open=node,node/sessions&q=a%20b%26c%3D%C3%A4%25");
        assert_eq!(Query::parse(address.split_once('?').unwrap().1), query);
        assert_eq!(query.number("at"), Some(7));
        assert_eq!(query.with("q", "").with("at", "").only(&["open"]).address("/"), "/?open=node,node/sessions");
    }

    #[test]
    fn any_text_is_accepted() {
        for text in ["", "&&", "=", "a", "a=%", "a=%4", "a=%zz", "q=%ff%fe", "a=b=c"] {
            let _ = Query::parse(text).address("/");
        }
        assert_eq!(Query::parse("q=a+b%2").get("q"), "a b%2");
        assert_eq!(Query::parse(&"a=b&".repeat(5_000)), Query::default());
    }
}
