//! Converts PostgreSQL's values to and from `pg-value` of `wasmcloud:postgres`.

use super::generated::wasmcloud::postgres::types::{self as wit, PgValue as P};
use super::postgres::conversion_error;
use orbweave_sql::postgres::{Column, Date, Error, Time, Type, Value};
use std::ops::Bound;

/// A float as its mantissa, its exponent of two, and its sign.
type Float = (u64, i16, i8);
type Point = (Float, Float);

/// The bits of a float's fraction, and the exponent of infinity and NaN.
const F32_LAYOUT: (u32, i16) = (23, 105);
const F64_LAYOUT: (u32, i16) = (52, 972);

pub(super) fn to_parameters(values: Vec<P>) -> Result<Vec<Value>, Error> {
    values.into_iter().map(to_parameter).collect()
}

fn to_parameter(value: P) -> Result<Value, Error> {
    let points = |points: Vec<Point>| Value::Points(points.into_iter().map(join_point).collect());
    Ok(match value {
        P::Null => Value::Null,
        P::BigInt(n) | P::Int8(n) | P::BigSerial(n) | P::Serial8(n) | P::TxidSnapshot(n) => Value::Int64(n),
        P::Bool(value) | P::Boolean(value) => Value::Bool(value),
        P::Double(parts) | P::Float8(parts) => Value::Float64(join_float(parts, F64_LAYOUT)),
        P::Real(parts) | P::Float4(parts) => Value::Float32(join_float(parts, F32_LAYOUT) as f32),
        P::Integer(n) | P::Int(n) | P::Int4(n) => Value::Int32(n),
        P::Numeric(text) | P::Decimal(text) | P::Money(text) => Value::Numeric(text),
        P::Serial(n) | P::Serial4(n) => Value::Int64(n.into()),
        P::SmallInt(n) | P::Int2(n) | P::SmallSerial(n) | P::Serial2(n) => Value::Int16(n),
        P::Int2Vector(items) => Value::Text(join(&items, " ")),
        P::Bit((count, bytes)) => Value::Bits(count, bytes),
        P::BitVarying((count, bytes)) | P::Varbit((count, bytes)) => {
            let all = u32::try_from(bytes.len() * 8).unwrap_or(u32::MAX);
            Value::Bits(count.map_or(all, |count| count.min(all)), bytes)
        }
        P::Bytea(bytes) => Value::Bytes(bytes),
        P::Char((_, bytes)) | P::Varchar((_, bytes)) => Value::Text(
            String::from_utf8(bytes).map_err(|_| Error::Parameter("a text is not UTF-8".to_owned()))?,
        ),
        P::Cidr(text) | P::Inet(text) | P::Json(text) | P::Jsonb(text) | P::Name(text) => Value::Text(text),
        P::Text(text) | P::Xml(text) | P::TsQuery(text) | P::Uuid(text) => Value::Text(text),
        P::Macaddr(address) => Value::MacAddress(<[u8; 6]>::from(address.bytes).into()),
        P::Macaddr8(address) => Value::MacAddress(<[u8; 8]>::from(address.bytes).into()),
        P::Point(point) => points(vec![point]),
        P::Box((one, other)) | P::Line((one, other)) | P::Lseg((one, other)) => points(vec![one, other]),
        P::Path(all) | P::Polygon(all) => points(all),
        P::Circle((centre, radius)) => Value::Circle(join_point(centre), join_float(radius, F64_LAYOUT)),
        P::Date(date) => Value::Date(date_parameter(date)?),
        P::Time(time) => Value::Time(time_parameter(time)?),
        P::TimeTz(wit::TimeTz { timesonze, time: wit::Time { hour, min, sec, micro } }) => {
            time_parameter(wit::Time { hour, min, sec, micro })?;
            Value::Text(format!("{hour:02}:{min:02}:{sec:02}.{micro:06} {timesonze}"))
        }
        P::Timestamp(at) => Value::Timestamp(date_parameter(at.date)?, time_parameter(at.time)?),
        P::TimestampTz(wit::TimestampTz { timestamp: at, offset }) => {
            let seconds_east = match offset {
                wit::Offset::EasternHemisphereSecs(seconds) => seconds,
                wit::Offset::WesternHemisphereSecs(seconds) => seconds.saturating_neg(),
            };
            Value::TimestampAtOffset(date_parameter(at.date)?, time_parameter(at.time)?, seconds_east)
        }
        P::Interval(of) => {
            let to_bound = |date, is_inclusive| -> Result<_, Error> {
                let date = Value::Date(date_parameter(date)?);
                Ok(if is_inclusive { Bound::Included(date) } else { Bound::Excluded(date) })
            };
            Value::Range(Box::new((
                to_bound(of.start, of.start_inclusive)?,
                to_bound(of.end, of.end_inclusive)?,
            )))
        }
        P::PgLsn(position) => Value::Lsn(position),
        P::PgSnapshot((first, last, running)) => {
            Value::Text(format!("{first}:{last}:{}", join(&running, ",")))
        }
        P::TsVector(lexemes) => Value::Text(join(&Vec::from_iter(lexemes.iter().map(format_lexeme)), " ")),
        P::Hstore(entries) => Value::Hstore(entries),
        P::Int8Array(items) => array_parameter(items, P::Int8)?,
        P::BoolArray(items) => array_parameter(items, P::Bool)?,
        P::Float8Array(items) => array_parameter(items, P::Float8)?,
        P::Float4Array(items) => array_parameter(items, P::Float4)?,
        P::Int4Array(items) => array_parameter(items, P::Int4)?,
        P::NumericArray(items) => array_parameter(items, P::Numeric)?,
        P::Int2Array(items) => array_parameter(items, P::Int2)?,
        P::Int2VectorArray(items) => array_parameter(items, P::Int2Vector)?,
        P::BitArray(items) => array_parameter(items, P::Bit)?,
        P::VarbitArray(items) => array_parameter(items, P::Varbit)?,
        P::ByteaArray(items) => array_parameter(items, P::Bytea)?,
        P::CharArray(items) => array_parameter(items, P::Char)?,
        P::VarcharArray(items) => array_parameter(items, P::Varchar)?,
        P::CidrArray(items) => array_parameter(items, P::Cidr)?,
        P::InetArray(items) => array_parameter(items, P::Inet)?,
        P::MacaddrArray(items) => array_parameter(items, P::Macaddr)?,
        P::Macaddr8Array(items) => array_parameter(items, P::Macaddr8)?,
        P::BoxArray(items) => array_parameter(items, P::Box)?,
        P::CircleArray(items) => array_parameter(items, P::Circle)?,
        P::LineArray(items) => array_parameter(items, P::Line)?,
        P::LsegArray(items) => array_parameter(items, P::Lseg)?,
        P::PathArray(items) => array_parameter(items, P::Path)?,
        P::PointArray(items) => array_parameter(items, P::Point)?,
        P::PolygonArray(items) => array_parameter(items, P::Polygon)?,
        P::DateArray(items) => array_parameter(items, P::Date)?,
        P::IntervalArray(items) => array_parameter(items, P::Interval)?,
        P::TimeArray(items) => array_parameter(items, P::Time)?,
        P::TimeTzArray(items) => array_parameter(items, P::TimeTz)?,
        P::TimestampArray(items) => array_parameter(items, P::Timestamp)?,
        P::TimestampTzArray(items) => array_parameter(items, P::TimestampTz)?,
        P::JsonArray(items) => array_parameter(items, P::Json)?,
        P::JsonbArray(items) => array_parameter(items, P::Jsonb)?,
        P::MoneyArray(items) => array_parameter(items, P::Money)?,
        P::PgLsnArray(items) => array_parameter(items, P::PgLsn)?,
        P::NameArray(items) => array_parameter(items, P::Name)?,
        P::TextArray(items) => array_parameter(items, P::Text)?,
        P::XmlArray(items) => array_parameter(items, P::Xml)?,
        P::UuidArray(items) => array_parameter(items, P::Uuid)?,
    })
}

fn array_parameter<T>(items: Vec<T>, to_element: fn(T) -> P) -> Result<Value, Error> {
    to_parameters(items.into_iter().map(to_element).collect()).map(Value::Array)
}

fn date_parameter(date: wit::Date) -> Result<Date, Error> {
    Ok(match date {
        wit::Date::PositiveInfinity => Date::Infinity,
        wit::Date::NegativeInfinity => Date::NegativeInfinity,
        wit::Date::Ymd((year, month, day)) => Date::Day(year, narrow(month)?, narrow(day)?),
    })
}

fn time_parameter(wit::Time { hour, min, sec, micro }: wit::Time) -> Result<Time, Error> {
    let nanosecond = (micro < 1_000_000).then(|| micro * 1_000).ok_or_else(out_of_range)?;
    Ok(Time { hour: narrow(hour)?, minute: narrow(min)?, second: narrow(sec)?, nanosecond })
}

fn narrow(field: u32) -> Result<u8, Error> {
    field.try_into().map_err(|_| out_of_range())
}

fn out_of_range() -> Error {
    Error::Parameter("a field of a date or time is out of range".to_owned())
}

fn join<T: ToString>(items: &[T], separator: &str) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(separator)
}

fn format_lexeme(lexeme: &wit::Lexeme) -> String {
    let weight = lexeme.weight.map_or("", |weight| ["A", "B", "C", "D"][weight as usize]);
    let position = lexeme.position.map(|position| format!(":{position}{weight}")).unwrap_or_default();
    format!("'{}'{position}", lexeme.data.replace('\\', "\\\\").replace('\'', "''"))
}

pub(super) fn to_guest(column: &Column, value: Value) -> Result<P, Error> {
    match value {
        Value::Null => Ok(P::Null),
        value => to_typed(&column.data_type, value).ok_or_else(|| conversion_error(column)),
    }
}

fn to_typed(of: &Type, value: Value) -> Option<P> {
    /// Converts a value that matches `$pattern` to `$scalar`, or an array of such values to `$array`.
    macro_rules! convert {
        ($scalar:ident, $array:ident, $pattern:pat => $result:expr) => {{
            let read = |value| if let $pattern = value { Some($result) } else { None };
            match value {
                Value::Array(items) => items.into_iter().map(read).collect::<Option<_>>().map(P::$array),
                value => read(value).map(P::$scalar),
            }
        }};
    }
    match if let Type::Array(element) = of { &**element } else { of } {
        Type::Bool => convert!(Bool, BoolArray, Value::Bool(value) => value),
        Type::Byte => convert!(Char, CharArray, Value::Int16(byte) => (1, vec![byte as u8])),
        Type::Int16 => convert!(Int2, Int2Array, Value::Int16(n) => n),
        Type::Int32 => convert!(Int4, Int4Array, Value::Int32(n) => n),
        Type::Int64 => convert!(Int8, Int8Array, Value::Int64(n) => n),
        Type::Float32 => convert!(Float4, Float4Array, Value::Float32(n) => split_f32(n)),
        Type::Float64 => convert!(Float8, Float8Array, Value::Float64(n) => split_f64(n)),
        Type::Numeric => convert!(Numeric, NumericArray, Value::Numeric(text) => text),
        Type::Money => convert!(Money, MoneyArray, Value::Int64(cents) => format_money(cents)),
        Type::Text => convert!(Text, TextArray, Value::Text(text) => text),
        Type::Varchar => convert!(Varchar, VarcharArray, Value::Text(text) => (None, text.into_bytes())),
        Type::Char => convert!(Char, CharArray, Value::Text(text) => (text.len() as u32, text.into_bytes())),
        Type::Name => convert!(Name, NameArray, Value::Text(text) => text),
        Type::Xml => convert!(Xml, XmlArray, Value::Text(text) => text),
        Type::Json => convert!(Json, JsonArray, Value::Text(text) => text),
        Type::Jsonb => convert!(Jsonb, JsonbArray, Value::Text(text) => text),
        Type::Uuid => convert!(Uuid, UuidArray, Value::Text(text) => text),
        Type::Inet => convert!(Inet, InetArray, Value::Text(text) => text),
        Type::Cidr => convert!(Cidr, CidrArray, Value::Text(text) => text),
        Type::Bytes => convert!(Bytea, ByteaArray, Value::Bytes(bytes) => bytes),
        Type::Bit => convert!(Bit, BitArray, Value::Bits(count, bytes) => (count, bytes)),
        Type::Varbit => convert!(BitVarying, VarbitArray, Value::Bits(count, bytes) => (Some(count), bytes)),
        Type::MacAddress => convert!(Macaddr, MacaddrArray, Value::MacAddress(bytes) => {
            wit::MacAddressEui48 { bytes: <[u8; 6]>::try_from(bytes).ok()?.into() }
        }),
        Type::MacAddress8 => convert!(Macaddr8, Macaddr8Array, Value::MacAddress(bytes) => {
            wit::MacAddressEui64 { bytes: <[u8; 8]>::try_from(bytes).ok()?.into() }
        }),
        Type::Date => convert!(Date, DateArray, Value::Date(date) => to_date(date)),
        Type::Time => convert!(Time, TimeArray, Value::Time(time) => to_time(time)),
        Type::TimeTz => convert!(TimeTz, TimeTzArray, Value::TimeTz(time, seconds_east) => {
            wit::TimeTz { timesonze: format_offset(seconds_east), time: to_time(time) }
        }),
        Type::Timestamp => convert!(Timestamp, TimestampArray, Value::Timestamp(date, time) => {
            wit::Timestamp { date: to_date(date), time: to_time(time) }
        }),
        Type::TimestampTz => convert!(TimestampTz, TimestampTzArray, Value::Timestamp(date, time) => {
            let timestamp = wit::Timestamp { date: to_date(date), time: to_time(time) };
            wit::TimestampTz { timestamp, offset: wit::Offset::WesternHemisphereSecs(0) }
        }),
        Type::Point => convert!(Point, PointArray, Value::Points(all) => split_point(*all.first()?)),
        Type::Line => convert!(Line, LineArray, Value::Points(all) => split_pair(&all)?),
        Type::Segment => convert!(Lseg, LsegArray, Value::Points(all) => split_pair(&all)?),
        Type::Box => convert!(Box, BoxArray, Value::Points(all) => split_pair(&all)?),
        Type::Path => convert!(Path, PathArray, Value::Points(all) => split_points(all)),
        Type::Polygon => convert!(Polygon, PolygonArray, Value::Points(all) => split_points(all)),
        Type::Circle => convert!(Circle, CircleArray, Value::Circle(centre, radius) => {
            (split_point(centre), split_f64(radius))
        }),
        Type::Lsn => convert!(PgLsn, PgLsnArray, Value::Lsn(position) => position),
        Type::Hstore => match value {
            Value::Hstore(entries) => Some(P::Hstore(entries)),
            _ => None,
        },
        Type::Interval | Type::Range(_) | Type::Array(_) | Type::Other => None,
    }
}

fn to_date(date: Date) -> wit::Date {
    match date {
        Date::Infinity => wit::Date::PositiveInfinity,
        Date::NegativeInfinity => wit::Date::NegativeInfinity,
        Date::Day(year, month, day) => wit::Date::Ymd((year, month.into(), day.into())),
    }
}

fn to_time(Time { hour, minute, second, nanosecond }: Time) -> wit::Time {
    wit::Time { hour: hour.into(), min: minute.into(), sec: second.into(), micro: nanosecond / 1_000 }
}

fn format_money(cents: i64) -> String {
    let (sign, cents) = (if cents < 0 { "-" } else { "" }, cents.unsigned_abs());
    format!("{sign}{}.{:02}", cents / 100, cents % 100)
}

fn format_offset(seconds_east: i32) -> String {
    let (sign, seconds) = (if seconds_east < 0 { '-' } else { '+' }, seconds_east.unsigned_abs());
    format!("{sign}{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

fn join_point((x, y): Point) -> (f64, f64) {
    (join_float(x, F64_LAYOUT), join_float(y, F64_LAYOUT))
}

fn split_point((x, y): (f64, f64)) -> Point {
    (split_f64(x), split_f64(y))
}

fn split_points(points: Vec<(f64, f64)>) -> Vec<Point> {
    points.into_iter().map(split_point).collect()
}

fn split_pair(points: &[(f64, f64)]) -> Option<(Point, Point)> {
    let &[one, other] = points else { return None };
    Some((split_point(one), split_point(other)))
}

fn join_float((mantissa, exponent, sign): Float, (fraction_bits, exponent_max): (u32, i16)) -> f64 {
    if exponent == exponent_max && mantissa > 1 << fraction_bits {
        return f64::NAN;
    }
    // In two steps, because the whole power can be out of range although the result is not.
    let exponent = i32::from(exponent).clamp(-1_200, 1_200);
    f64::from(sign) * mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2)
}

fn split_f64(number: f64) -> Float {
    split_float(number.abs().to_bits(), number.is_sign_negative(), F64_LAYOUT.0, 1_023)
}

fn split_f32(number: f32) -> Float {
    split_float(number.abs().to_bits().into(), number.is_sign_negative(), F32_LAYOUT.0, 127)
}

fn split_float(bits: u64, is_negative: bool, fraction_bits: u32, bias: i16) -> Float {
    let (exponent, fraction) = ((bits >> fraction_bits) as i16, bits & ((1 << fraction_bits) - 1));
    let mantissa = if exponent == 0 { fraction << 1 } else { fraction | 1 << fraction_bits };
    (mantissa, exponent - bias - fraction_bits as i16, if is_negative { -1 } else { 1 })
}
