//! Deserializes a response from a newer node into a type of this release.
//!
//! Unknown fields are ignored, even by types that reject them in requests. An unknown enum value becomes the `unknown`
//! variant if the enum has one. Otherwise, it is omitted from the enclosing list, map or option.
//!
//! All responses go through this deserializer, because a type's deserialization code is compiled once per deserializer.

use std::{cell::RefCell, collections::BTreeSet, ptr, slice};

use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, Unexpected,
        VariantAccess, Visitor,
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, Value};

/// The maximum number of values to omit. Each one costs a pass over the response, which may contain data from a
/// compromised node.
const LEFT_OUT_MAX: usize = 1_024;

/// The fields and values in a response that this release does not know.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Unknown {
    pub fields: BTreeSet<String>,
    pub values: BTreeSet<String>,
    /// Whether anything was omitted because of an unknown value.
    pub is_incomplete: bool,
}

/// Deserializes a response, discarding whatever this release does not know.
///
/// # Errors
/// See [`read`].
pub fn known<T: DeserializeOwned>(response: &Value) -> Result<T, Error> {
    Ok(read(response)?.0)
}

/// Deserializes a response, and also returns the fields and values that the type cannot represent.
///
/// # Errors
/// Fails if a field is missing, has the wrong type, or has an unknown value and cannot be omitted.
pub fn read<T: DeserializeOwned>(response: &Value) -> Result<(T, Unknown), Error> {
    let notes = RefCell::new(Notes::default());
    // A deserializer cannot backtrack, so each unknown value requires another pass that skips it.
    loop {
        let before = notes.borrow().left_out.len();
        match T::deserialize(Reader { value: response, notes: &notes }) {
            Ok(read) => return Ok((read, notes.into_inner().unknown)),
            Err(error) if notes.borrow().left_out.len() == before || before == LEFT_OUT_MAX => return Err(error),
            Err(_) => {}
        }
    }
}

#[derive(Default)]
struct Notes {
    unknown: Unknown,
    /// The positions in the response that hold an unknown value, or whose key is an unknown value.
    left_out: BTreeSet<*const Value>,
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    value: &'a Value,
    notes: &'a RefCell<Notes>,
}

impl<'a> Reader<'a> {
    const fn at(self, value: &'a Value) -> Self {
        Self { value, ..self }
    }

    fn is_kept(self) -> bool {
        !self.notes.borrow().left_out.contains(&ptr::from_ref(self.value))
    }

    fn variant(self, variants: &'static [&'static str], expected: &dyn Expected) -> Result<Variant<'a>, Error> {
        let only_entry = self.value.as_object().filter(|object| object.len() == 1).and_then(|it| it.iter().next());
        match (self.value, only_entry) {
            (Value::String(name), _) => self.known_variant(name, &Value::Null, variants),
            (_, Some((name, content))) => self.known_variant(name, content, variants),
            _ => Err(self.mismatch(expected)),
        }
    }

    /// Returns the variant `name`, or the `unknown` variant if this release does not have that name.
    fn known_variant(
        self,
        name: &'a str,
        content: &'a Value,
        variants: &'static [&'static str],
    ) -> Result<Variant<'a>, Error> {
        if variants.contains(&name) {
            return Ok(Variant(name, self.at(content)));
        }
        let mut notes = self.notes.borrow_mut();
        notes.unknown.values.insert(name.to_owned());
        if variants.contains(&"unknown") {
            return Ok(Variant("unknown", self.at(&Value::Null)));
        }
        notes.unknown.is_incomplete = true;
        notes.left_out.insert(ptr::from_ref(self.value));
        Err(Error::unknown_variant(name, variants))
    }

    fn scalar<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Array(_) | Value::Object(_) => Err(self.mismatch(&visitor)),
        }
    }

    fn mismatch(self, expected: &dyn Expected) -> Error {
        let found = match self.value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "list",
            Value::Object(_) => "object",
        };
        Error::invalid_type(Unexpected::Other(found), expected)
    }

    /// Returns the entries of an object, which is either a struct with the given `fields` or a map.
    fn entries(self, fields: Option<&'static [&'static str]>, expected: &dyn Expected) -> Result<Entries<'a>, Error> {
        let object = self.value.as_object().ok_or_else(|| self.mismatch(expected))?;
        Ok(Entries { rest: object.iter(), fields, current: self })
    }
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
            self.scalar(visitor)
        }
    )*};
}

// Each method calls only the visitor method that matches it, because any additional call would be compiled for every
// type.
impl<'a> Deserializer<'a> for Reader<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Array(_) => self.deserialize_seq(visitor),
            Value::Object(_) => self.deserialize_map(visitor),
            _ => self.scalar(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = self.value.as_array().ok_or_else(|| self.mismatch(&visitor))?;
        visitor.visit_seq(Items { rest: items.iter(), list: self })
    }

    fn deserialize_tuple<V: Visitor<'a>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        match self.value.as_array() {
            Some(items) if items.len() != length => Err(Error::invalid_length(items.len(), &visitor)),
            _ => self.deserialize_seq(visitor),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let entries = self.entries(None, &visitor)?;
        visitor.visit_map(entries)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let entries = self.entries(Some(fields), &visitor)?;
        visitor.visit_map(entries)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() || !self.is_kept() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = self.variant(variants, &visitor)?;
        visitor.visit_enum(variant)
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    scalars!(deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_identifier deserialize_unit);
    scalars!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32);
    scalars!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f64);

    forward_to_deserialize_any! { <V: Visitor<'a>> bytes byte_buf unit_struct }
}

struct Items<'a> {
    rest: slice::Iter<'a, Value>,
    list: Reader<'a>,
}

impl<'a> Items<'a> {
    fn next(&mut self) -> Option<Reader<'a>> {
        self.rest.by_ref().map(|item| self.list.at(item)).find(|item| item.is_kept())
    }
}

impl<'a> SeqAccess<'a> for Items<'a> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'a>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        match self.next() {
            Some(item) => Ok(Some(seed.deserialize(item)?)),
            None => Ok(None),
        }
    }
}

struct Entries<'a> {
    rest: serde_json::map::Iter<'a>,
    fields: Option<&'static [&'static str]>,
    current: Reader<'a>,
}

impl<'a> Entries<'a> {
    fn next(&mut self) -> Option<Key<'a>> {
        for (key, value) in self.rest.by_ref() {
            self.current = self.current.at(value);
            match self.fields {
                // A field with an unknown value is kept, because its default is not what the node reported.
                Some(fields) if fields.contains(&key.as_str()) => return Some(Key(key, self.current)),
                Some(_) => _ = self.current.notes.borrow_mut().unknown.fields.insert(key.clone()),
                None if self.current.is_kept() => return Some(Key(key, self.current)),
                None => {}
            }
        }
        None
    }
}

impl<'a> MapAccess<'a> for Entries<'a> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'a>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        match self.next() {
            Some(key) => Ok(Some(seed.deserialize(key)?)),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'a>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self.current)
    }
}

/// The name and content of an enum variant.
struct Variant<'a>(&'a str, Reader<'a>);

impl<'a> EnumAccess<'a> for Variant<'a> {
    type Error = Error;
    type Variant = Reader<'a>;

    fn variant_seed<V: DeserializeSeed<'a>>(self, seed: V) -> Result<(V::Value, Reader<'a>), Error> {
        Ok((seed.deserialize(Key(self.0, self.1))?, self.1))
    }
}

impl<'a> VariantAccess<'a> for Reader<'a> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.value.is_null() { Ok(()) } else { Err(self.mismatch(&"a variant without content")) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'a>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'a>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'a>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// An object key and its value. JSON encodes numeric keys as strings.
struct Key<'a>(&'a str, Reader<'a>);

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
            self.0.parse::<serde_json::Number>()?.deserialize_any(visitor)
        }
    )*};
}

impl<'a> Deserializer<'a> for Key<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.0)
    }

    numbers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.1.known_variant(self.0, &Value::Null, variants)?)
    }

    forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i128 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct
        identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use postroad_cluster::id::{NodeId, Role};
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;
    use crate::status::{problem::Severity, workload::WorkloadState};

    #[derive(Debug, Default, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Answer {
        roles: Vec<Role>,
        role: Option<Role>,
        counts: BTreeMap<Role, u8>,
        by_node: BTreeMap<NodeId, Result<u8, String>>,
        states: Vec<WorkloadState>,
        severity: Severity,
    }

    #[test]
    fn unknown_fields_and_values_are_skipped_and_reported() {
        let newer = json!({
            "roles": ["oracle", "relay", "oracle"], "role": "seer", "counts": { "relay": 1, "sibyl": 2 },
            "by_node": { "3": { "Ok": 1 }, "4": { "Err": "no" } }, "states": ["paused"], "severity": "failing", "more": {},
        });
        let (response, unknown) = read::<Answer>(&newer).unwrap();
        let known = json!({
            "roles": ["relay"], "role": null, "counts": { "relay": 1 },
            "by_node": { "3": { "Ok": 1 }, "4": { "Err": "no" } }, "states": ["unknown"], "severity": "failing",
        });
        assert_eq!(json!(response), known);
        assert_eq!(json!([unknown.fields, unknown.values]), json!([["more"], ["oracle", "paused", "seer", "sibyl"]]));
        assert_eq!(read::<Answer>(&known).unwrap().1, Unknown::default());
    }

    #[test]
    fn fails_on_unknown_values_that_cannot_be_skipped() {
        for (response, expected) in [
            (json!({ "severity": "burning" }), "unknown variant `burning`"),
            (json!({ "roles": vec!["oracle"; LEFT_OUT_MAX + 1] }), "unknown variant `oracle`"),
            (json!({ "roles": 7 }), "invalid type"),
            (json!({ "by_node": { "x": { "Ok": 1 } } }), "invalid number"),
        ] {
            let error = read::<Answer>(&response).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
