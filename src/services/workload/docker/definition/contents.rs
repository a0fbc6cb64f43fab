//! A definition, and its bytes: deflated JSON, so that the same definition always has the same bytes.
//!
//! A definition names no image and no mount, since a revision records those. It holds passwords, so only tests can
//! print it.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use postroad_actors::ports::{engine::Definition, original::Origin};
use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The most that a definition may have before its compression. Ten times what the cluster stores of it is ample.
pub(crate) const PLAIN_BYTES_MAX: usize = 1 << 20;

pub(crate) type Object = Map<String, Value>;

/// Networks that outlive a replica, by their names on the engine. One without settings has to exist on each host.
pub(crate) type Networks = BTreeMap<String, Option<Bridge>>;

/// The archives of `config` mounts in Base64, by their digests.
pub(crate) type MountedFiles = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contents {
    Container(Cloned),
    Project(Project),
}

/// A single container. Where the engine's own JSON is kept, it has only what the operator has set.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(default)]
pub(crate) struct Cloned {
    /// The engine's `Config`, without `Env`.
    pub(crate) config: Object,
    /// A variable without a value removes that of the image.
    pub(crate) environment: BTreeMap<String, Option<String>>,
    /// The engine's `HostConfig`.
    pub(crate) host: Object,
    /// The networks that it joins, with its aliases in each. The first one is its `NetworkMode`.
    pub(crate) endpoints: Vec<(String, Vec<String>)>,
    pub(crate) networks: Networks,
    /// The engine's `IPAMConfig` in each network in which the original has a fixed address.
    #[serde(skip_serializing_if = "Object::is_empty")]
    pub(crate) addresses: Object,
    #[serde(skip_serializing_if = "MountedFiles::is_empty")]
    pub(crate) mounted_files: MountedFiles,
}

/// A Compose project. Its texts are literal: a dollar sign stands for itself.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(default)]
pub(crate) struct Project {
    /// A control node leaves this out when it compares two definitions.
    pub(crate) origin: Origin,
    /// In Compose's canonical form.
    pub(crate) services: BTreeMap<String, Object>,
    /// The networks that each replica has to itself, by their keys and in Compose's canonical form.
    pub(crate) own_networks: BTreeMap<String, Object>,
    /// The engine's names of the other networks, by their keys.
    pub(crate) network_names: BTreeMap<String, String>,
    pub(crate) networks: Networks,
    /// The values of its `secrets` and `configs`.
    pub(crate) files: Vec<ProjectFile>,
    #[serde(skip_serializing_if = "MountedFiles::is_empty")]
    pub(crate) mounted_files: MountedFiles,
}

/// A file that one service gets.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct ProjectFile {
    pub(crate) service: String,
    /// An absolute path in the container.
    pub(crate) target: String,
    /// In Base64.
    pub(crate) content: String,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}

/// A bridge network that a host creates if it lacks it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Bridge {
    pub(crate) is_internal: bool,
    pub(crate) has_ipv6: bool,
    pub(crate) options: Object,
    /// The engine's `IPAM.Config`. Without any, the engine chooses a subnet.
    pub(crate) ranges: Vec<Value>,
}

impl Project {
    /// Puts its services into the networks of the project with this name, where originals may be running beside them.
    pub(crate) fn join_networks_of(&mut self, project: &str) {
        for (key, network) in std::mem::take(&mut self.own_networks) {
            let name = format!("{project}_{key}");
            let is_on = |key: &str| *member(&network, key) == true;
            let bridge = Bridge { is_internal: is_on("internal"), has_ipv6: is_on("enable_ipv6"), ..Bridge::default() };
            self.network_names.insert(key, name.clone());
            self.networks.insert(name, Some(bridge));
        }
    }
}

impl Contents {
    /// Nothing if it is too large even before its compression.
    pub(crate) fn encode(&self) -> Option<Definition> {
        let plain = serde_json::to_vec(self).ok().filter(|plain| plain.len() <= PLAIN_BYTES_MAX)?;
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&plain).ok()?;
        encoder.finish().ok().map(Definition)
    }

    pub(crate) fn decode(definition: &Definition) -> Result<Self, String> {
        let mut plain = Vec::new();
        let read = DeflateDecoder::new(&definition.0[..]).take(PLAIN_BYTES_MAX as u64).read_to_end(&mut plain);
        // The parser's own message may quote a password.
        let contents = read.ok().and_then(|_| serde_json::from_slice(&plain).ok());
        contents.ok_or_else(|| "the definition of the containers is damaged, or is of a newer release".to_owned())
    }
}

/// A member of an object, or null.
pub(crate) fn member<'a>(object: &'a Object, key: &str) -> &'a Value {
    object.get(key).unwrap_or(&Value::Null)
}

/// The members of an object. Any other value has none.
pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Whether a value differs from what the engine and Compose write for a setting that nobody has made.
pub(crate) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_on) => *is_on,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(object) => !object.is_empty(),
    }
}

/// The object under a key, which replaces whatever else is there.
pub(crate) fn object_at<'a>(object: &'a mut Object, key: &str) -> &'a mut Object {
    let value = object.entry(key).or_insert(Value::Null);
    if !value.is_object() {
        *value = Object::new().into();
    }
    value.as_object_mut().expect("it has just become an object")
}

/// The list under a key, which replaces whatever else is there.
pub(crate) fn list_at<'a>(object: &'a mut Object, key: &str) -> &'a mut Vec<Value> {
    let value = object.entry(key).or_insert(Value::Null);
    if !value.is_array() {
        *value = Value::Array(Vec::new());
    }
    value.as_array_mut().expect("it has just become a list")
}

/// The variables of an `Env`. Of two with one name the later counts, as it does in the container.
pub(crate) fn variables(list: &Value) -> BTreeMap<String, Option<String>> {
    let split = |line: &str| match line.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (line.to_owned(), None),
    };
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(split).collect_map()
}
