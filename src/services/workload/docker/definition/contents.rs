//! The content of a definition, and its encoding as deflate-compressed JSON. Equal definitions encode to identical
//! bytes.
//!
//! A definition does not include images or mounts, because the workload's revision records those. It contains
//! passwords, so it implements `Debug` only in tests.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
};

use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use postroad_actors::ports::{engine::Definition, original::Origin};
use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The size limit for an uncompressed definition. Ten times the limit on the stored size is ample.
pub(crate) const PLAIN_BYTES_MAX: usize = 1 << 20;

pub(crate) type Object = Map<String, Value>;

/// Networks that outlive a replica, keyed by their engine names. A network without settings must already exist on each
/// host.
pub(crate) type Networks = BTreeMap<String, Option<Bridge>>;

/// The Base64-encoded archives of `config` mounts, keyed by digest.
pub(crate) type MountedFiles = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(rename_all = "kebab-case")]
#[expect(clippy::large_enum_variant, reason = "a value lives only while one definition is decoded")]
pub(crate) enum Contents {
    Container(Cloned),
    Project(Project),
}

/// The definition of a single container. Fields that hold the engine's raw JSON contain only the operator's settings.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(default)]
pub(crate) struct Cloned {
    /// The engine's `Config`, without `Env`.
    pub(crate) config: Object,
    /// A variable without a value unsets the image's variable of the same name.
    pub(crate) environment: BTreeMap<String, Option<String>>,
    /// The engine's `HostConfig`.
    pub(crate) host: Object,
    /// The networks that the container joins, with its aliases on each. The first network is its `NetworkMode`.
    pub(crate) endpoints: Vec<(String, Vec<String>)>,
    pub(crate) networks: Networks,
    /// The engine's `IPAMConfig` for each network on which the adopted container has a static address.
    #[serde(skip_serializing_if = "Object::is_empty")]
    pub(crate) addresses: Object,
    #[serde(skip_serializing_if = "MountedFiles::is_empty")]
    pub(crate) mounted_files: MountedFiles,
}

/// The definition of a Compose project. Its strings are literal, so `$` is not escaped.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
#[serde(default)]
pub(crate) struct Project {
    /// The files and profiles that the definition was built from. A control node ignores this field when it compares
    /// two definitions.
    pub(crate) origin: Origin,
    /// The services, in Compose's canonical form.
    pub(crate) services: BTreeMap<String, Object>,
    /// The networks that are private to each replica, by Compose key and in canonical form.
    pub(crate) own_networks: BTreeMap<String, Object>,
    /// The engine names of all other networks, by Compose key.
    pub(crate) network_names: BTreeMap<String, String>,
    pub(crate) networks: Networks,
    /// The values of the project's `secrets` and `configs`.
    pub(crate) files: Vec<ProjectFile>,
    #[serde(skip_serializing_if = "MountedFiles::is_empty")]
    pub(crate) mounted_files: MountedFiles,
}

/// A file that is mounted into one service.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct ProjectFile {
    pub(crate) service: String,
    /// An absolute path in the container.
    pub(crate) target: String,
    /// The Base64-encoded content.
    pub(crate) content: String,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}

/// A bridge network that a host creates if it is missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Bridge {
    pub(crate) is_internal: bool,
    pub(crate) has_ipv6: bool,
    pub(crate) options: Object,
    /// The engine's `IPAM.Config`. If it is empty, the engine chooses a subnet.
    pub(crate) ranges: Vec<Value>,
}

impl Project {
    /// Attaches the services to the networks of the named Compose project instead of private ones, because adopted
    /// containers of that project may still be running there.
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
    /// Encodes the definition, or returns `None` if its uncompressed size is too large.
    pub(crate) fn encode(&self) -> Option<Definition> {
        let plain = serde_json::to_vec(self).ok().filter(|plain| plain.len() <= PLAIN_BYTES_MAX)?;
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&plain).ok()?;
        encoder.finish().ok().map(Definition)
    }

    pub(crate) fn decode(definition: &Definition) -> Result<Self, String> {
        let mut plain = Vec::new();
        let read = DeflateDecoder::new(&definition.0[..]).take(PLAIN_BYTES_MAX as u64).read_to_end(&mut plain);
        // Discard the parser's error, because it may quote a password.
        let contents = read.ok().and_then(|_| serde_json::from_slice(&plain).ok());
        contents.ok_or_else(|| "the container definition is corrupt, or was written by a newer release".to_owned())
    }
}

/// Returns the value for `key`, or null.
pub(crate) fn member<'a>(object: &'a Object, key: &str) -> &'a Value {
    object.get(key).unwrap_or(&Value::Null)
}

/// Iterates over the members of an object. Any other value yields nothing.
pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns whether a value differs from the zero value that the engine and Compose report for an unset setting.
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

/// Returns the object at `key`. A missing or differently typed value is replaced with an empty object.
pub(crate) fn object_at<'a>(object: &'a mut Object, key: &str) -> &'a mut Object {
    let value = object.entry(key).or_insert(Value::Null);
    if !value.is_object() {
        *value = Object::new().into();
    }
    value.as_object_mut().expect("just set to an object")
}

/// Returns the array at `key`. A missing or differently typed value is replaced with an empty array.
pub(crate) fn list_at<'a>(object: &'a mut Object, key: &str) -> &'a mut Vec<Value> {
    let value = object.entry(key).or_insert(Value::Null);
    if !value.is_array() {
        *value = Value::Array(Vec::new());
    }
    value.as_array_mut().expect("just set to an array")
}

/// Parses an `Env` list. If a name occurs twice, the last value wins, as it does in the container.
pub(crate) fn variables(list: &Value) -> BTreeMap<String, Option<String>> {
    let split = |line: &str| match line.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (line.to_owned(), None),
    };
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(split).collect_map()
}
