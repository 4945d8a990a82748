//! Decodes results from the server's binary format, within a limit on their size in memory.

use crate::calendar::{self, MICROSECONDS_PER_DAY};
use crate::encode::{base_type, hex};
use bytes::Buf;
use orbweave_sql::postgres::{Column, Date, Error, Time, Type, Value};
use std::fmt::Write;
use std::net::IpAddr;
use std::ops::Bound;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Kind, Type as ServerType};

/// Maximum size of a decoded result. It can far exceed the response: 10 bytes encode 131,072 digits.
const RESULT_BYTES_MAX: usize = 32 << 20;
/// Maximum nesting of arrays and ranges in a type. Deeper parts are [`Type::Other`].
const TYPE_DEPTH_MAX: usize = 4;
/// The server's limit on the dimensions of an array.
const DIMENSIONS_MAX: u32 = 6;

pub(crate) fn column(column: &tokio_postgres::Column) -> Column {
    Column {
        name: column.name().to_owned(),
        // A server's names have 63 bytes. A longer one would be copied for each column.
        type_name: column.type_().name().chars().take(63).collect(),
        data_type: data_type(column.type_(), 0),
    }
}

fn data_type(of: &ServerType, depth: usize) -> Type {
    let of = base_type(of);
    match *of {
        ServerType::BOOL => Type::Bool,
        ServerType::CHAR => Type::Byte,
        ServerType::INT2 => Type::Int16,
        ServerType::INT4 => Type::Int32,
        ServerType::INT8 | ServerType::OID => Type::Int64,
        ServerType::FLOAT4 => Type::Float32,
        ServerType::FLOAT8 => Type::Float64,
        ServerType::NUMERIC => Type::Numeric,
        ServerType::MONEY => Type::Money,
        ServerType::TEXT | ServerType::UNKNOWN => Type::Text,
        ServerType::VARCHAR => Type::Varchar,
        ServerType::BPCHAR => Type::Char,
        ServerType::NAME => Type::Name,
        ServerType::XML => Type::Xml,
        ServerType::JSON => Type::Json,
        ServerType::JSONB => Type::Jsonb,
        ServerType::UUID => Type::Uuid,
        ServerType::INET => Type::Inet,
        ServerType::CIDR => Type::Cidr,
        ServerType::BYTEA => Type::Bytes,
        ServerType::BIT => Type::Bit,
        ServerType::VARBIT => Type::Varbit,
        ServerType::MACADDR => Type::MacAddress,
        ServerType::MACADDR8 => Type::MacAddress8,
        ServerType::DATE => Type::Date,
        ServerType::TIME => Type::Time,
        ServerType::TIMETZ => Type::TimeTz,
        ServerType::TIMESTAMP => Type::Timestamp,
        ServerType::TIMESTAMPTZ => Type::TimestampTz,
        ServerType::INTERVAL => Type::Interval,
        ServerType::POINT => Type::Point,
        ServerType::LINE => Type::Line,
        ServerType::LSEG => Type::Segment,
        ServerType::BOX => Type::Box,
        ServerType::PATH => Type::Path,
        ServerType::POLYGON => Type::Polygon,
        ServerType::CIRCLE => Type::Circle,
        ServerType::PG_LSN => Type::Lsn,
        _ => match (of.kind(), of.name()) {
            (Kind::Array(inner), _) if depth < TYPE_DEPTH_MAX => {
                Type::Array(data_type(inner, depth + 1).into())
            }
            (Kind::Range(inner), _) if depth < TYPE_DEPTH_MAX => {
                Type::Range(data_type(inner, depth + 1).into())
            }
            (Kind::Enum(_), _) | (Kind::Simple, "citext") => Type::Text,
            (Kind::Simple, "hstore") => Type::Hstore,
            _ => Type::Other,
        },
    }
}

/// Decodes the rows of one result. Its private methods return `None` for malformed or excessive data.
#[derive(Default)]
pub(crate) struct Decoder {
    result_bytes: usize,
}

impl Decoder {
    pub fn row(&mut self, row: &Row, columns: &[Column]) -> Result<Vec<Value>, Error> {
        self.result_bytes = self.result_bytes.saturating_add(size_of::<Vec<Value>>());
        let mut values = Vec::with_capacity(columns.len());
        for (index, column) in columns.iter().enumerate() {
            let raw = row.try_get::<_, Option<Raw<'_>>>(index).ok();
            match raw.and_then(|raw| self.value(raw.map(|raw| raw.0), &column.data_type)) {
                Some(value) => values.push(value),
                None if self.result_bytes > RESULT_BYTES_MAX => break,
                None => {
                    return Err(Error::Conversion(format!(
                        "the column {} has an invalid {}: cast it to text",
                        column.name, column.type_name
                    )));
                }
            }
        }
        self.charge(0).map(|()| values).ok_or_else(|| {
            Error::TooLarge("the result needs more than 32 MiB: select fewer rows or columns".to_owned())
        })
    }

    fn charge(&mut self, bytes: usize) -> Option<()> {
        self.result_bytes = self.result_bytes.saturating_add(bytes);
        (self.result_bytes <= RESULT_BYTES_MAX).then_some(())
    }

    fn value(&mut self, raw: Option<&[u8]>, of: &Type) -> Option<Value> {
        self.charge(size_of::<Value>())?;
        let Some(mut raw) = raw else { return Some(Value::Null) };
        let value = match of {
            Type::Array(element) => self.array(&mut raw, element)?,
            Type::Range(element) => self.range(&mut raw, element)?,
            Type::Hstore => self.hstore(&mut raw)?,
            _ => {
                let size = raw.len();
                let value = scalar(&mut raw, of)?;
                self.charge(match &value {
                    Value::Numeric(text) | Value::Text(text) => text.capacity(),
                    _ => size,
                })?;
                value
            }
        };
        raw.is_empty().then_some(value)
    }

    fn array(&mut self, raw: &mut &[u8], element: &Type) -> Option<Value> {
        let dimensions = raw.try_get_u32().ok().filter(|&count| count <= DIMENSIONS_MAX)?;
        let _flags_and_element_type = raw.try_get_u64().ok()?;
        // Each length is followed by the first index, which guests' lists cannot represent.
        let lengths = (0..dimensions).map(|_| raw.try_get_u64().ok().map(|both| (both >> 32) as u32));
        match lengths.collect::<Option<Vec<_>>>()? {
            lengths if lengths.is_empty() => Some(Value::Array(Vec::new())),
            lengths => self.dimension(raw, &lengths, element),
        }
    }

    fn dimension(&mut self, raw: &mut &[u8], lengths: &[u32], element: &Type) -> Option<Value> {
        let Some((&length, inner)) = lengths.split_first() else { return self.value(field(raw)?, element) };
        self.charge(size_of::<Value>())?;
        let mut elements =
            (0..length).map(|_| self.dimension(raw, inner, element)).collect::<Option<Vec<_>>>()?;
        elements.shrink_to_fit();
        Some(Value::Array(elements))
    }

    fn range(&mut self, raw: &mut &[u8], element: &Type) -> Option<Value> {
        const EMPTY: u8 = 1;
        const LOWER_INCLUSIVE_AND_INFINITE: (u8, u8) = (2, 8);
        const UPPER_INCLUSIVE_AND_INFINITE: (u8, u8) = (4, 16);
        let flags = raw.try_get_u8().ok()?;
        if flags & EMPTY != 0 {
            return Some(Value::EmptyRange);
        }
        self.charge(size_of::<(Bound<Value>, Bound<Value>)>())?;
        let mut bound = |(inclusive, infinite): (u8, u8)| {
            if flags & infinite != 0 {
                return Some(Bound::Unbounded);
            }
            let value = self.value(field(raw)?, element)?;
            Some(if flags & inclusive != 0 { Bound::Included(value) } else { Bound::Excluded(value) })
        };
        Some(Value::Range(Box::new((
            bound(LOWER_INCLUSIVE_AND_INFINITE)?,
            bound(UPPER_INCLUSIVE_AND_INFINITE)?,
        ))))
    }

    fn hstore(&mut self, raw: &mut &[u8]) -> Option<Value> {
        let count = raw.try_get_u32().ok()?;
        self.charge(raw.len())?;
        let pair = |_| {
            self.charge(size_of::<(String, Option<String>)>())?;
            let key = string(field(raw)??)?;
            Some((key, field(raw)?.map_or(Some(None), |value| string(value).map(Some))?))
        };
        (0..count).map(pair).collect::<Option<_>>().map(Value::Hstore)
    }
}

/// A cell of any type, undecoded.
struct Raw<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &ServerType, raw: &'a [u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Self(raw))
    }

    fn accepts(_: &ServerType) -> bool {
        true
    }
}

fn scalar(raw: &mut &[u8], of: &Type) -> Option<Value> {
    use std::mem::take;
    Some(match of {
        Type::Bool => Value::Bool(raw.try_get_u8().ok()? != 0),
        Type::Byte => Value::Int16(raw.try_get_i8().ok()?.into()),
        Type::Int16 => Value::Int16(raw.try_get_i16().ok()?),
        Type::Int32 => Value::Int32(raw.try_get_i32().ok()?),
        Type::Int64 if raw.len() == size_of::<u32>() => Value::Int64(raw.try_get_u32().ok()?.into()),
        Type::Int64 | Type::Money => Value::Int64(raw.try_get_i64().ok()?),
        Type::Float32 => Value::Float32(raw.try_get_f32().ok()?),
        Type::Float64 => Value::Float64(raw.try_get_f64().ok()?),
        Type::Numeric => Value::Numeric(numeric(raw)?),
        Type::Text | Type::Varchar | Type::Char | Type::Name | Type::Xml | Type::Json => {
            Value::Text(string(take(raw))?)
        }
        // The first byte is the format's version.
        Type::Jsonb => Value::Text(string(take(raw).strip_prefix(&[1])?)?),
        Type::Uuid => {
            let id = <[u8; 16]>::try_from(take(raw)).ok()?;
            Value::Text([&id[..4], &id[4..6], &id[6..8], &id[8..10], &id[10..]].map(hex).join("-"))
        }
        Type::Inet | Type::Cidr => Value::Text(network(take(raw), *of == Type::Cidr)?),
        Type::Bytes => Value::Bytes(take(raw).to_vec()),
        Type::Bit | Type::Varbit => {
            let count = raw.try_get_u32().ok().filter(|count| count.div_ceil(8) as usize == raw.len())?;
            Value::Bits(count, take(raw).to_vec())
        }
        Type::MacAddress => Value::MacAddress(raw.split_off(..6)?.to_vec()),
        Type::MacAddress8 => Value::MacAddress(raw.split_off(..8)?.to_vec()),
        Type::Date => Value::Date(match raw.try_get_i32().ok()? {
            i32::MIN => Date::NegativeInfinity,
            i32::MAX => Date::Infinity,
            days => calendar::date(days.into())?,
        }),
        Type::Time => Value::Time(calendar::time(raw.try_get_i64().ok()?)?),
        Type::TimeTz => {
            Value::TimeTz(calendar::time(raw.try_get_i64().ok()?)?, raw.try_get_i32().ok()?.checked_neg()?)
        }
        Type::Timestamp | Type::TimestampTz => match raw.try_get_i64().ok()? {
            i64::MIN => Value::Timestamp(Date::NegativeInfinity, Time::default()),
            i64::MAX => Value::Timestamp(Date::Infinity, Time::default()),
            microseconds => Value::Timestamp(
                calendar::date(microseconds.div_euclid(MICROSECONDS_PER_DAY))?,
                calendar::time(microseconds.rem_euclid(MICROSECONDS_PER_DAY))?,
            ),
        },
        Type::Interval => Value::Interval {
            microseconds: raw.try_get_i64().ok()?,
            days: raw.try_get_i32().ok()?,
            months: raw.try_get_i32().ok()?,
        },
        Type::Point => Value::Points(points(raw, 1)?),
        Type::Segment => Value::Points(points(raw, 2)?),
        Type::Box => Value::Points(points(raw, 2)?.into_iter().rev().collect()),
        Type::Line => {
            // The line is ax + by + c = 0.
            let ((a, b), c) = (point(raw)?, raw.try_get_f64().ok()?);
            let at = |t: f64| if b == 0.0 { (-c / a, t) } else { (t, -(a * t + c) / b) };
            Value::Points(vec![at(0.0), at(1.0)])
        }
        Type::Path | Type::Polygon => {
            let _is_closed = raw.split_off(..usize::from(*of == Type::Path))?;
            let count = raw.try_get_u32().ok()?;
            Value::Points(points(raw, count)?)
        }
        Type::Circle => Value::Circle(point(raw)?, raw.try_get_f64().ok()?),
        Type::Lsn => Value::Lsn(raw.try_get_u64().ok()?),
        Type::Array(_) | Type::Range(_) | Type::Hstore | Type::Other => Value::Other(take(raw).to_vec()),
    })
}

/// Reads length-prefixed bytes, or a null.
fn field<'a>(raw: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match usize::try_from(raw.try_get_i32().ok()?) {
        Ok(length) => raw.split_off(..length).map(Some),
        Err(_) => Some(None),
    }
}

fn string(raw: &[u8]) -> Option<String> {
    str::from_utf8(raw).ok().map(str::to_owned)
}

fn point(raw: &mut &[u8]) -> Option<(f64, f64)> {
    Some((raw.try_get_f64().ok()?, raw.try_get_f64().ok()?))
}

fn points(raw: &mut &[u8], count: u32) -> Option<Vec<(f64, f64)>> {
    (0..count).map(|_| point(raw)).collect()
}

fn network(raw: &[u8], is_cidr: bool) -> Option<String> {
    let (&[_family, prefix, _is_cidr, _length], bytes) = raw.split_first_chunk()?;
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let is_host = !is_cidr && usize::from(prefix) == bytes.len() * 8;
    Some(if is_host { address.to_string() } else { format!("{address}/{prefix}") })
}

/// Formats a number whose digits have base 10,000. `weight` is the exponent of the first, and `scale` the
/// number of decimal places.
fn numeric(raw: &mut &[u8]) -> Option<String> {
    let (count, weight) = (raw.try_get_u16().ok()?, i32::from(raw.try_get_i16().ok()?));
    let (sign, scale) = (raw.try_get_u16().ok()?, raw.try_get_u16().ok()?);
    let digits = (0..count).map(|_| raw.try_get_u16().ok().filter(|&digit| digit < 10_000));
    let digits = digits.collect::<Option<Vec<_>>>()?;
    let mut text = match sign {
        0x0000 => String::new(),
        0x4000 => "-".to_owned(),
        0xC000 => return Some("NaN".to_owned()),
        0xD000 => return Some("Infinity".to_owned()),
        0xF000 => return Some("-Infinity".to_owned()),
        _ => return None,
    };
    let digit = |exponent: i32| {
        usize::try_from(weight - exponent).ok().and_then(|index| digits.get(index).copied()).unwrap_or(0)
    };
    write!(text, "{}", digit(weight.max(0))).ok()?;
    (0..weight).rev().try_for_each(|exponent| write!(text, "{:04}", digit(exponent))).ok()?;
    if scale > 0 {
        text.push('.');
        let length = text.len() + usize::from(scale);
        (1..=i32::from(scale.div_ceil(4))).try_for_each(|place| write!(text, "{:04}", digit(-place))).ok()?;
        text.truncate(length);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_bytes_never_cause_a_panic() {
        let mut random = fastrand::Rng::with_seed(65);
        let types: Vec<_> = (0..5000).filter_map(ServerType::from_oid).map(|of| data_type(&of, 0)).collect();
        for of in types.iter().chain([&Type::Hstore]) {
            for _ in 0..500 {
                let byte = |random: &mut fastrand::Rng| {
                    [0, 0, 0, 1, 127, 128, 255, random.u8(..)][random.usize(..8)]
                };
                let raw: Vec<u8> = (0..random.usize(..40)).map(|_| byte(&mut random)).collect();
                Decoder { result_bytes: RESULT_BYTES_MAX - 4096 }.value(Some(&raw), of);
            }
        }
    }

    #[test]
    fn an_array_of_countless_empty_arrays_exceeds_the_limit() {
        let raw = [2, 0, 23, u32::MAX, 1, 0, 1].map(u32::to_be_bytes).concat();
        let mut decoder = Decoder::default();
        assert_eq!(decoder.value(Some(&raw), &Type::Array(Type::Int32.into())), None);
        assert!(decoder.result_bytes > RESULT_BYTES_MAX);
    }
}
