//! Encodes parameters. Most are sent as text, which the server converts to the type that it inferred.

use crate::calendar::{self, DAYS_FROM_1970_TO_2000};
use bytes::BytesMut;
use orbweave_sql::postgres::{Date, Time, Value};
use std::fmt;
use std::ops::Bound;
use tokio_postgres::types::{Format, IsNull, Kind, ToSql, Type, to_sql_checked};

/// The largest number of parameters that all versions of the server accept.
const PARAMETERS_MAX: usize = i16::MAX as usize;
const PARAMETER_BYTES_MAX: usize = 64 << 20;

pub(crate) enum Parameter {
    Null,
    Text(String),
    Binary(Vec<u8>),
}

/// Encodes the parameters of a statement that needs `types`.
pub(crate) fn parameters(values: Vec<Value>, types: &[Type]) -> Result<Vec<Parameter>, String> {
    if values.len() != types.len() {
        return Err(format!("the statement needs {} parameters, but got {}", types.len(), values.len()));
    }
    if values.len() > PARAMETERS_MAX {
        return Err(format!("more than {PARAMETERS_MAX} parameters: pass arrays instead"));
    }
    let mut total_bytes = 0;
    let encode = |(index, (value, wanted)): (usize, (Value, &Type))| {
        let parameter = match (value, base_type(wanted)) {
            (Value::Null, _) => Parameter::Null,
            (Value::Bytes(bytes), &Type::BYTEA) | (Value::Other(bytes), _) => Parameter::Binary(bytes),
            // As text, its backslashes would be escapes.
            (Value::Text(text), &Type::BYTEA) => Parameter::Binary(text.into_bytes()),
            (value, wanted) => Parameter::Text(
                text(value, wanted)
                    .map_err(|reason| format!("${} ({}): {reason}", index + 1, wanted.name()))?,
            ),
        };
        total_bytes += parameter.bytes().len();
        if total_bytes > PARAMETER_BYTES_MAX {
            return Err("the parameters are larger than 64 MiB: split the statement".to_owned());
        }
        Ok(parameter)
    };
    values.into_iter().zip(types).enumerate().map(encode).collect()
}

impl Parameter {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Null => &[],
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }
}

/// Omits the value, because the library logs parameters.
impl fmt::Debug for Parameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes().len())
    }
}

impl ToSql for Parameter {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.bytes());
        Ok(if matches!(self, Self::Null) { IsNull::Yes } else { IsNull::No })
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        if matches!(self, Self::Binary(_)) { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

pub(crate) fn base_type(mut of: &Type) -> &Type {
    while let Kind::Domain(base) = of.kind() {
        of = base;
    }
    of
}

/// Returns a value in the input syntax of `wanted`.
fn text(value: Value, wanted: &Type) -> Result<String, &'static str> {
    let point = |(x, y): (f64, f64)| format!("({},{})", float(x), float(y));
    Ok(match value {
        Value::Null | Value::Other(_) => return Err("this value cannot be part of another"),
        Value::Bool(value) => value.to_string(),
        Value::Int16(byte) if *wanted == Type::CHAR => match i8::try_from(byte) {
            Ok(0) => String::new(),
            Ok(byte @ 1..) => char::from(byte as u8).to_string(),
            Ok(byte) => format!("\\{:03o}", byte as u8),
            Err(_) => return Err("the number does not fit in one byte"),
        },
        Value::Int16(number) => number.to_string(),
        Value::Int32(number) => number.to_string(),
        Value::Int64(number) => number.to_string(),
        Value::Float32(number) if *wanted == Type::FLOAT8 => float(f64::from(number)),
        Value::Float32(number) => float(number),
        Value::Float64(number) => float(number),
        Value::Numeric(text) | Value::Text(text) => text,
        Value::Bytes(bytes) if *wanted == Type::BYTEA => format!("\\x{}", hex(&bytes)),
        Value::Bytes(bytes) => String::from_utf8(bytes).map_err(|_| "binary data needs the type bytea")?,
        Value::Bits(count, bytes) => {
            let bit =
                |index: u32| Some(char::from(b'0' + (bytes.get(index as usize / 8)? >> (7 - index % 8) & 1)));
            (0..count).map(bit).collect::<Option<_>>().ok_or("there are fewer bits than their count")?
        }
        Value::MacAddress(bytes) => hex(&bytes),
        Value::Date(day) => date_and(day, ""),
        Value::Time(at) => time(at)?,
        Value::TimeTz(at, east) => time(at)? + &offset(east),
        Value::Timestamp(day, at) => text(Value::TimestampAtOffset(day, at, 0), wanted)?,
        Value::TimestampAtOffset(.., east) if east != 0 && *wanted == Type::TIMESTAMP => {
            return Err("this type would drop the offset: pass the time in UTC");
        }
        Value::TimestampAtOffset(day, at, east) => date_and(day, &format!(" {}{}", time(at)?, offset(east))),
        Value::UnixTime(seconds) => {
            let day = calendar::date(seconds.div_euclid(86_400) - DAYS_FROM_1970_TO_2000);
            let at = calendar::time(seconds.rem_euclid(86_400) * 1_000_000);
            let (day, at) = day.zip(at).ok_or("the time is out of range")?;
            text(Value::Timestamp(day, at), wanted)?
        }
        // Explicit signs mean the same in every `IntervalStyle`.
        Value::Interval { months, days, microseconds } => {
            format!("{months:+} months {days:+} days {microseconds:+} microseconds")
        }
        Value::Points(points) => {
            let list = points.into_iter().map(point).collect::<Vec<_>>().join(",");
            if *wanted == Type::PATH { format!("[{list}]") } else { list }
        }
        Value::Circle(centre, radius) => format!("<{},{}>", point(centre), float(radius)),
        Value::Lsn(position) => format!("{:X}/{:X}", position >> 32, position as u32),
        Value::Hstore(pairs) => {
            let pair = |(key, value): &(String, Option<String>)| {
                format!("{}=>{}", quote(key), value.as_deref().map_or_else(|| "NULL".to_owned(), quote))
            };
            pairs.iter().map(pair).collect::<Vec<_>>().join(",")
        }
        Value::Range(bounds) => range(*bounds, wanted)?,
        Value::EmptyRange => "empty".to_owned(),
        Value::Array(elements) => array(elements, wanted)?,
    })
}

fn range((lower, upper): (Bound<Value>, Bound<Value>), wanted: &Type) -> Result<String, &'static str> {
    let Kind::Range(element) = wanted.kind() else { return Err("a range needs a range type: add a cast") };
    let open = if matches!(lower, Bound::Included(_)) { '[' } else { '(' };
    let close = if matches!(upper, Bound::Included(_)) { ']' } else { ')' };
    let bound = |bound| match bound {
        Bound::Included(value) | Bound::Excluded(value) => text(value, base_type(element)).map(|t| quote(&t)),
        Bound::Unbounded => Ok(String::new()),
    };
    Ok(format!("{open}{},{}{close}", bound(lower)?, bound(upper)?))
}

fn array(elements: Vec<Value>, wanted: &Type) -> Result<String, &'static str> {
    let Kind::Array(element) = wanted.kind() else { return Err("an array needs an array type: add a cast") };
    let element = base_type(element);
    if matches!(*wanted, Type::INT2_VECTOR | Type::OID_VECTOR) {
        return Ok(elements.into_iter().map(|v| text(v, element)).collect::<Result<Vec<_>, _>>()?.join(" "));
    }
    let item = |value| match value {
        Value::Null => Ok("NULL".to_owned()),
        Value::Array(inner) if !matches!(element.kind(), Kind::Array(_)) => array(inner, wanted),
        value => text(value, element).map(|text| quote(&text)),
    };
    let items = elements.into_iter().map(item).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("{{{}}}", items.join(if *element == Type::BOX { ";" } else { "," })))
}

/// Quotes an element of an array, a range or an hstore.
fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Writes whole numbers without a fraction, so that they also fit integer types.
fn float<T: Copy + Into<f64> + fmt::Display + fmt::LowerExp>(number: T) -> String {
    let size = number.into().abs();
    if size == 0.0 || (1e-5..1e19).contains(&size) { number.to_string() } else { format!("{number:e}") }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn date_and(date: Date, time: &str) -> String {
    match date {
        Date::NegativeInfinity => "-infinity".to_owned(),
        Date::Infinity => "infinity".to_owned(),
        Date::Day(year @ 1.., month, day) => format!("{year:04}-{month:02}-{day:02}{time}"),
        Date::Day(year, month, day) => format!("{:04}-{month:02}-{day:02}{time} BC", 1 - i64::from(year)),
    }
}

fn time(Time { hour, minute, second, nanosecond }: Time) -> Result<String, &'static str> {
    if nanosecond >= 1_000_000_000 {
        return Err("the fraction of the time is a second or more");
    }
    Ok(format!("{hour:02}:{minute:02}:{second:02}.{:06}", nanosecond / 1000))
}

fn offset(seconds_east: i32) -> String {
    let (sign, seconds) = (if seconds_east < 0 { '-' } else { '+' }, seconds_east.unsigned_abs());
    format!("{sign}{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
