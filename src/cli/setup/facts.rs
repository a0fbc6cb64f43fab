//! The facts that `look.sh` collected from a host. The host is untrusted, so its text is sanitized before it is shown.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use data_encoding::HEXLOWER;
use postroad_api::status::node::Status;
use postroad_cluster::printable::cleaned;
use serde::Deserialize as _;
use serde_json::Value;

use crate::cli::service::inspect::Membership;

const MARK: &str = "@postroad ";

/// The maximum displayed length of one fact. The longest fact is a sentence about the data directory.
const SHOWN_MAX: usize = 400;

/// Why a host's cluster membership cannot be determined.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MembershipError {
    /// `service inspect` failed on the host, with this sanitized message.
    #[error("{0}")]
    InspectionFailed(String),
    #[error("its response is malformed")]
    MalformedResponse,
    #[error("/var/lib/postroad contains the data of a node that is not running")]
    NodeNotRunning,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Facts(BTreeMap<String, Vec<String>>);

impl Facts {
    /// Ignores lines without the marker, which come from the login shell.
    pub(super) fn parse(output: &str) -> Self {
        let mut facts = Self::default();
        for line in output.lines().filter_map(|line| line.strip_prefix(MARK)) {
            let (key, value) = line.split_once(' ').unwrap_or((line, ""));
            facts.0.entry(key.to_owned()).or_default().push(value.trim().to_owned());
        }
        facts
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the raw, unsanitized values.
    pub(super) fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    /// Returns the sanitized value, or an empty string if the host did not report the fact.
    pub(super) fn text(&self, key: &str) -> String {
        cleaned(self.all(key).last().unwrap_or_default(), SHOWN_MAX)
    }

    pub(super) fn bytes(&self, key: &str) -> Option<Vec<u8>> {
        HEXLOWER.decode(self.all(key).last()?.as_bytes()).ok()
    }

    /// Returns the first two numbers in a string such as `Docker version 20.10.24`.
    pub(super) fn version(&self, key: &str) -> Option<(u32, u32)> {
        let text = self.text(key);
        let mut numbers = text.split(|ch: char| !ch.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
        Some((numbers.next()?, numbers.next().unwrap_or(0)))
    }

    pub(super) fn configuration(&self) -> Vec<u8> {
        self.bytes("configuration").unwrap_or_default()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.all("address").filter_map(|address| address.parse().ok())
    }

    /// Whether the host needs IPv6 to reach hosts outside its own network.
    pub(super) fn has_only_ipv6(&self) -> bool {
        let has_ipv4 = self.addresses().any(|address| address.is_ipv4()) && !self.has("lacks-ipv4-route");
        !has_ipv4 && self.addresses().any(|address| address.is_ipv6())
    }

    /// Whether both sets of facts come from the same running system. `/etc/machine-id` is not used, because cloned
    /// disks share it. Containers share the kernel's boot ID, but not their PID namespace. Clones of a running machine
    /// share both, but not their addresses.
    pub(super) fn is_same_machine(&self, other: &Self) -> bool {
        let is_same = |key: &str| self.text(key) == other.text(key);
        let addresses = |facts: &Self| facts.addresses().collect::<BTreeSet<_>>();
        !self.text("boot").is_empty() && is_same("boot") && is_same("processes") && addresses(self) == addresses(other)
    }

    /// Returns the process that listens on a port. `protocol` is `tcp` or `udp`.
    pub(super) fn listening_process(&self, protocol: &str, port: u16) -> Option<String> {
        self.all(protocol).find(|busy| u16::from_str_radix(busy, 16) == Ok(port))?;
        let beginning = format!("{protocol} {port} ");
        let name = self.all("holder").find_map(|line| line.strip_prefix(&beginning));
        Some(cleaned(name.unwrap_or("another program"), SHOWN_MAX))
    }

    /// Returns the host's cluster membership, or the reason why it cannot be determined.
    pub(super) fn membership(&self) -> Result<Option<Membership>, MembershipError> {
        let json = |key| serde_json::from_slice::<Value>(&self.bytes(key)?).ok();
        if let Some(response) = json("inspection") {
            if let Some(message) = response["error"]["message"].as_str() {
                return Err(MembershipError::InspectionFailed(cleaned(message, SHOWN_MAX)));
            }
            return Option::deserialize(&response["data"]["member"]).map_err(|_| MembershipError::MalformedResponse);
        }
        // The binary is from an earlier release, which can report its membership only while its node is running.
        match json("status").and_then(|response| Status::deserialize(&response["data"]).ok()) {
            Some(status) => Ok(Some(status.into())),
            None if self.has("data") => Err(MembershipError::NodeNotRunning),
            None => Ok(None),
        }
    }
}
