//! A serde deserializer for the YAML tree. Errors include the field, line and column.

use super::error::ManifestError;
use super::tree::{YamlKey, YamlNode, YamlValue};
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};

/// Deserializes a value from a tree node.
pub(super) fn deserialize_node<T: de::DeserializeOwned>(node: &YamlNode) -> Result<T, ManifestError> {
    T::deserialize(NodeDeserializer(node)).map_err(|e| e.with_position_of_yaml_node(node))
}

struct NodeDeserializer<'a>(&'a YamlNode);

impl NodeDeserializer<'_> {
    fn type_error(&self, expected: &str) -> ManifestError {
        ManifestError::new(format!("must be {expected}, but {} was given", self.0.value.describe()))
    }
}

macro_rules! impl_deserialize_integers {
    ($($method:ident $visit:ident $type:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
            match self.0.scalar_text().and_then(|text| text.parse::<$type>().ok()) {
                Some(number) => visitor.$visit(number),
                // A range-checked visitor describes its range. Any other visitor gives only its type name.
                None => Err(self.type_error(match &*(&visitor as &dyn de::Expected).to_string() {
                    stringify!($type) => "a whole number",
                    bounds => bounds,
                })),
            }
        }
    )*};
}

impl<'de> de::Deserializer<'de> for NodeDeserializer<'_> {
    type Error = ManifestError;

    // Used only by the few types that accept either a string or a map.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match &self.0.value {
            YamlValue::Null => visitor.visit_unit(),
            YamlValue::Scalar(text, _) => visitor.visit_str(text),
            YamlValue::List(_) => self.deserialize_seq(visitor),
            YamlValue::Map(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match self.0.scalar_text().and_then(parse_bool) {
            Some(value) => visitor.visit_bool(value),
            None => Err(self.type_error("true or false")),
        }
    }

    impl_deserialize_integers!(
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32, deserialize_u64 visit_u64 u64
    );

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match &self.0.value {
            YamlValue::Scalar(text, _) => visitor.visit_str(text),
            _ => Err(self.type_error("a string")),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match self.0.value {
            YamlValue::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ManifestError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match &self.0.value {
            YamlValue::List(items) => {
                visitor.visit_seq(ListAccess { remaining_items: items.iter(), next_index: 0 })
            }
            _ => Err(self.type_error("a list")),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ManifestError> {
        match &self.0.value {
            YamlValue::Map(entries) => {
                visitor.visit_map(MapEntryAccess { remaining_entries: entries.iter(), pending_entry: None })
            }
            _ => Err(self.type_error("a map")),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ManifestError> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ManifestError> {
        match &self.0.value {
            YamlValue::Scalar(text, _) => visitor.visit_enum(StrDeserializer::new(text)),
            _ => Err(self.type_error("a string")),
        }
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct
        identifier ignored_any
    }
}

struct ListAccess<'a> {
    remaining_items: std::slice::Iter<'a, YamlNode>,
    next_index: usize,
}

impl<'de> de::SeqAccess<'de> for ListAccess<'_> {
    type Error = ManifestError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ManifestError> {
        let Some(node) = self.remaining_items.next() else { return Ok(None) };
        let segment = format!("[{}]", self.next_index);
        self.next_index += 1;
        seed.deserialize(NodeDeserializer(node))
            .map(Some)
            .map_err(|e| e.with_position_of_yaml_node(node).with_field_prefix(&segment, node.position))
    }
}

struct MapEntryAccess<'a> {
    remaining_entries: std::slice::Iter<'a, (YamlKey, YamlNode)>,
    pending_entry: Option<&'a (YamlKey, YamlNode)>,
}

impl<'de> de::MapAccess<'de> for MapEntryAccess<'_> {
    type Error = ManifestError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ManifestError> {
        let Some(entry) = self.remaining_entries.next() else { return Ok(None) };
        self.pending_entry = Some(entry);
        let name: StrDeserializer<'_, ManifestError> = entry.0.name.as_str().into_deserializer();
        // For an invalid key, report the key's position and the enclosing map as the field.
        seed.deserialize(name)
            .map(Some)
            .map_err(|e| e.with_position_or_confusable_char(entry.0.position, entry.0.first_confusable_char))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ManifestError> {
        let Some((key, node)) = self.pending_entry.take() else {
            return Err(ManifestError::new("a value was requested before its key"));
        };
        seed.deserialize(NodeDeserializer(node))
            .map_err(|e| e.with_position_of_yaml_node(node).with_field_prefix(&key.name, node.position))
    }
}

/// Parses a field that may be a boolean. YAML 1.1's `yes`, `no`, `on` and `off` are unambiguous there.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}
