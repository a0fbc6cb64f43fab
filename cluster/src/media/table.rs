//! The media table, in which the operator configures media relays and namespace placement. The field names are the keys
//! of the table's file.

use core::{fmt, ops::RangeInclusive, time::Duration};
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    limits::{
        BALANCERS_MAX, DRAFTS, FIELDS_MAX, LOAD_MAX_PERCENT, MAX_AGE_SECONDS, NAMESPACE_BYTES_MAX, PINS_MAX, RELAYS_MAX,
    },
    namespace::Namespace,
};
use crate::{
    address::{host_and_port, is_dns_name},
    id::Name,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Table {
    /// The nodes that act as balancers.
    pub balancers: BTreeSet<Name>,
    /// How clients reach their relay.
    pub mode: Mode,
    /// The protocol drafts that are offered to clients, in order of preference. Every relay must support all of them.
    pub drafts: Vec<u8>,
    /// The number of leading namespace fields that determine the relay.
    pub hash_fields: u32,
    /// The maximum age of a balancer's snapshot. A balancer with an older snapshot rejects new requests (CA-5).
    pub max_age_seconds: u32,
    /// The maximum number of subscriptions per relay, as a percentage of the average.
    pub load_max_percent: u32,
    /// The relays. Placement hashes their names, so changing an address moves no namespace.
    pub relays: BTreeMap<Name, RelaySpec>,
    /// Pins an exact namespace to a relay.
    pub pins: BTreeMap<Namespace, Name>,
    /// Pins all namespaces with a prefix to a relay. The longest prefix wins.
    pub prefix_pins: BTreeMap<Namespace, Name>,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            balancers: BTreeSet::new(),
            mode: Mode::Proxy,
            drafts: DRAFTS.to_vec(),
            hash_fields: 2,
            max_age_seconds: 30,
            load_max_percent: 125,
            relays: BTreeMap::new(),
            pins: BTreeMap::new(),
            prefix_pins: BTreeMap::new(),
        }
    }
}

/// How clients reach their relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// The balancer proxies their sessions (CA-11).
    Proxy,
    /// The balancer redirects them to the relay's URL (CA-12).
    Redirect,
}

/// A media relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RelaySpec {
    /// The `host:port` at which the relay accepts raw QUIC.
    pub address: String,
    /// The name in its certificate, if that differs from the host of the address.
    pub server_name: Option<String>,
    /// The SHA-256 of its certificate in hexadecimal. If set, it replaces the name and CA checks.
    pub fingerprint: Option<String>,
    /// The `host:port` that clients are redirected to, if that differs from the address.
    pub public_address: Option<String>,
    /// Whether to move its namespaces to other relays.
    pub drain: bool,
}

impl RelaySpec {
    /// Whether both specs have the same address and verify the certificate in the same way.
    #[must_use]
    pub fn is_same_server(&self, other: &Self) -> bool {
        (&self.address, &self.server_name, &self.fingerprint)
            == (&other.address, &other.server_name, &other.fingerprint)
    }

    /// Returns the address that clients are redirected to.
    #[must_use]
    pub fn public_address(&self) -> &str {
        self.public_address.as_ref().unwrap_or(&self.address)
    }

    /// Returns the validation errors, each with its key.
    fn errors(&self) -> impl Iterator<Item = (&'static str, String)> {
        let address = |text: &String| host_and_port("the address", text).err().map(|refusal| refusal.message);
        let name = self.server_name.as_ref().filter(|name| !is_dns_name(name));
        let is_hash = |text: &&String| text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let fingerprint = self.fingerprint.as_ref().filter(|text| !is_hash(text));
        let errors = [
            ("address", address(&self.address)),
            ("public_address", self.public_address.as_ref().and_then(address)),
            ("server_name", name.map(|_| "must be a host name, such as relay.example.org".to_owned())),
            ("fingerprint", fingerprint.map(|_| "must be the certificate's SHA-256: 64 hexadecimal digits".to_owned())),
        ];
        errors.into_iter().filter_map(|(key, message)| Some((key, message?)))
    }
}

/// A validation error in a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableError {
    /// The path of the offending key.
    pub path: Vec<String>,
    pub message: String,
}

impl TableError {
    fn new(path: &[&str], message: String) -> Self {
        Self { path: path.iter().map(ToString::to_string).collect(), message }
    }
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.join("."), self.message)
    }
}

impl Table {
    #[must_use]
    pub const fn max_age(&self) -> Duration {
        Duration::from_secs(self.max_age_seconds as u64)
    }

    /// The part of a namespace that is hashed.
    #[must_use]
    pub fn hash_key(&self, namespace: &Namespace) -> Namespace {
        namespace.prefix(self.hash_fields as usize)
    }

    /// Whether the namespaces with this prefix may be spread over several relays. A namespace with its own pin counts
    /// as a single event, not as a prefix.
    #[must_use]
    pub fn splits(&self, prefix: &Namespace) -> bool {
        let is_below = |pin: &Namespace| pin != prefix && pin.starts_with(prefix);
        let is_pinned = self.pins.contains_key(prefix) || self.prefix_pins.keys().any(|pin| prefix.starts_with(pin));
        (prefix.field_count() < self.hash_fields as usize && !is_pinned)
            || self.pins.keys().chain(self.prefix_pins.keys()).any(is_below)
    }

    /// The relay at `host:port`.
    #[must_use]
    pub fn relay_at(&self, server: &str) -> Option<&Name> {
        let matches = |address: &str| address.eq_ignore_ascii_case(server);
        let found = self.relays.iter().find(|(_, relay)| matches(&relay.address) || matches(relay.public_address()));
        found.map(|(name, _)| name)
    }

    /// Whether this relay name refers to the same server in both tables.
    #[must_use]
    pub fn shares_relay(&self, other: &Self, relay: &Name) -> bool {
        self.relays.get(relay).zip(other.relays.get(relay)).is_some_and(|(one, other)| one.is_same_server(other))
    }

    /// Returns all validation errors.
    #[must_use]
    pub fn errors(&self) -> Vec<TableError> {
        let number = |key, value: u32, range: RangeInclusive<u32>| {
            let message = format!("is {value}, but must be from {} to {}", range.start(), range.end());
            (!range.contains(&value)).then(|| TableError::new(&[key], message))
        };
        let count = |key, count: usize, min, max| {
            let message = format!("there are {count}, but must be from {min} to {max}");
            (!(min..=max).contains(&count)).then(|| TableError::new(&[key], message))
        };
        let known = DRAFTS.iter().filter(|draft| self.drafts.contains(draft)).count();
        let drafts = (known == 0 || known != self.drafts.len())
            .then(|| TableError::new(&["drafts"], format!("must be one or both of {DRAFTS:?}")));
        let own = [
            drafts,
            number("hash_fields", self.hash_fields, 1..=FIELDS_MAX as u32),
            number("max_age_seconds", self.max_age_seconds, MAX_AGE_SECONDS),
            number("load_max_percent", self.load_max_percent, LOAD_MAX_PERCENT),
            count("balancers", self.balancers.len(), 0, BALANCERS_MAX),
            count("relays", self.relays.len(), 1, RELAYS_MAX),
            count("pins", self.pins.len() + self.prefix_pins.len(), 0, PINS_MAX),
        ];
        let pins = self.pin_errors("pins", &self.pins).chain(self.pin_errors("prefix_pins", &self.prefix_pins));
        own.into_iter().flatten().chain(self.relay_errors()).chain(pins).collect()
    }

    fn relay_errors(&self) -> Vec<TableError> {
        let mut errors = Vec::new();
        let mut addresses = BTreeMap::new();
        for (name, relay) in &self.relays {
            let duplicate = addresses
                .insert(&relay.address, name)
                .map(|duplicate| ("address", format!("is already used by {duplicate}")));
            let found = relay.errors().chain(duplicate);
            errors.extend(found.map(|(key, message)| TableError::new(&["relays", name.as_str(), key], message)));
        }
        errors
    }

    fn pin_errors(&self, key: &str, pins: &BTreeMap<Namespace, Name>) -> impl Iterator<Item = TableError> {
        pins.iter().filter_map(move |(namespace, relay)| {
            let message = if !(1..=NAMESPACE_BYTES_MAX).contains(&namespace.as_str().len()) {
                format!("the namespace must have 1 to {NAMESPACE_BYTES_MAX} characters")
            } else if !self.relays.contains_key(relay) {
                format!("there is no media relay {relay} in the table")
            } else {
                return None;
            };
            Some(TableError::new(&[key, namespace.as_str()], message))
        })
    }
}
