//! A deserializer that records what a type requests from it, and returns the smallest values that cover every field and
//! variant.

use std::{any::type_name, mem};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer as _, MapAccess,
    SeqAccess, VariantAccess, Visitor,
    value::{Error, U64Deserializer},
};

#[derive(Default)]
pub(super) struct Tracer {
    /// One line per type or variant, in the form `Type = FIELDS` or `Type::Variant NUMBER = FIELDS`.
    pub(super) lines: Vec<String>,
    /// The types with a field that is not encoded at this level.
    pub(super) with_later_fields: Vec<String>,
    /// The fields of the type that is being read.
    words: Vec<&'static str>,
    /// For each enum, how many of its variants have been fully explored, including nested variants.
    explored: Vec<(&'static str, usize)>,
    /// How often an enum with unexplored variants was encountered.
    unfinished: usize,
    /// The variants that contain an uninhabited enum, by the index of their own enum. They are never written and get no
    /// line.
    unwritten: Vec<(usize, usize)>,
}

/// The placeholder for a field that is not encoded.
const ABSENT: &str = "()";

/// The error for an uninhabited enum, and the error that the enclosing variant converts it to.
const NO_VALUE: &str = "an enum has no value";
const READ_AGAIN: &str = "a variant is never written";

/// Far more passes than any type has variants. A recursive type would need infinitely many.
const READINGS_MAX: usize = 10_000;

impl Tracer {
    /// Deserializes the type repeatedly, until each of its variants has been read.
    pub(super) fn trace<T: DeserializeOwned>(&mut self) {
        for _ in 0..READINGS_MAX {
            let unfinished = self.unfinished;
            match T::deserialize(&mut *self) {
                Ok(_) => {}
                Err(error) if error.to_string() == READ_AGAIN => self.unfinished += 1,
                Err(error) => {
                    panic!("{} rejects the tracer's values after {:?}: {error}", type_name::<T>(), self.words)
                }
            }
            self.words.clear();
            if self.unfinished == unfinished {
                return;
            }
        }
        panic!("{} has too many variants to trace", type_name::<T>());
    }

    /// Starts the line of a type, and returns the fields of the enclosing type.
    fn open(&mut self, name: &'static str) -> Vec<&'static str> {
        self.words.push(name);
        mem::take(&mut self.words)
    }

    fn close(&mut self, name: &str, outer: Vec<&'static str>) {
        let mut words = mem::replace(&mut self.words, outer);
        if words.contains(&ABSENT) && !self.with_later_fields.iter().any(|known| known == name) {
            self.with_later_fields.push(name.to_owned());
        }
        words.retain(|word| *word != ABSENT);
        let line = if words.is_empty() { name.to_owned() } else { format!("{name} = {}", words.join(" ")) };
        if !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    /// The index of an enum in `explored`.
    fn position_of(&mut self, key: &'static str) -> usize {
        self.explored.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
            self.explored.push((key, 0));
            self.explored.len() - 1
        })
    }

    fn items(&mut self, count: usize) -> Items<'_> {
        Items { tracer: self, left: count }
    }
}

macro_rules! scalars {
    ($($method:ident $word:literal $visit:ident($($value:expr)?),)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.words.push($word);
            visitor.$visit($($value)?)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Tracer {
    type Error = Error;

    scalars! {
        deserialize_bool "bool" visit_bool(true),
        deserialize_i8 "i8" visit_i8(1),
        deserialize_i16 "i16" visit_i16(1),
        deserialize_i32 "i32" visit_i32(1),
        deserialize_i64 "i64" visit_i64(1),
        deserialize_u8 "u8" visit_u8(1),
        deserialize_u16 "u16" visit_u16(1),
        deserialize_u32 "u32" visit_u32(1),
        deserialize_u64 "u64" visit_u64(1),
        deserialize_u128 "u128" visit_u128(1),
        deserialize_f32 "f32" visit_f32(1.0),
        deserialize_f64 "f64" visit_f64(1.0),
        deserialize_char "char" visit_char('a'),
        deserialize_str "text" visit_str("a"),
        deserialize_string "text" visit_str("a"),
        deserialize_bytes "[ u8 ]" visit_bytes(&[1]),
        deserialize_byte_buf "[ u8 ]" visit_bytes(&[1]),
        deserialize_unit "()" visit_unit(),
    }

    serde::forward_to_deserialize_any!(identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("the codec's bytes do not describe themselves"))
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.words.push("optional");
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.words.push("[");
        let value = visitor.visit_seq(self.items(1));
        self.words.push("]");
        value
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.words.push("{");
        let value = visitor.visit_map(self.items(1));
        self.words.push("}");
        value
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        let start = self.words.len();
        let value = visitor.visit_seq(self.items(count));
        // Abbreviate keys and hashes, which would otherwise fill the lines.
        if self.words[start..] == ["u8"; 32] {
            self.words.truncate(start);
            self.words.push("32*u8");
        }
        value
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        let outer = self.open(name);
        self.close(name, outer);
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        let outer = self.open(name);
        let value = visitor.visit_newtype_struct(&mut *self)?;
        self.close(name, outer);
        Ok(value)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let outer = self.open(name);
        let value = visitor.visit_seq(self.items(count))?;
        self.close(name, outer);
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple_struct(name, fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let position = self.position_of(type_name::<V::Value>());
        let unfinished = self.unfinished;
        let written: Vec<usize> =
            (0..variants.len()).filter(|index| !self.unwritten.contains(&(position, *index))).collect();
        let last = *written.last().ok_or_else(|| Error::custom(NO_VALUE))?;
        let number = written.into_iter().find(|index| *index >= self.explored[position].1).unwrap_or(last);
        let outer = self.open(name);
        let value = match visitor.visit_enum(Variant { tracer: &mut *self, number }) {
            Err(error) if error.to_string() == NO_VALUE => {
                self.unwritten.push((position, number));
                return Err(Error::custom(READ_AGAIN));
            }
            read => read?,
        };
        self.close(&format!("{name}::{} {number}", variants[number]), outer);
        if self.unfinished == unfinished {
            self.explored[position].1 = number + 1;
        }
        self.unfinished += usize::from(self.explored[position].1 <= last);
        Ok(value)
    }
}

/// The fields of a struct, or the single item of a list or map.
struct Items<'a> {
    tracer: &'a mut Tracer,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.tracer).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.tracer)
    }
}

struct Variant<'a> {
    tracer: &'a mut Tracer,
    number: usize,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let number: U64Deserializer<Error> = (self.number as u64).into_deserializer();
        Ok((seed.deserialize(number)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.tracer)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.tracer.items(count))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.tuple_variant(fields.len(), visitor)
    }
}
