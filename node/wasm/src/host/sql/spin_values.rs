//! Converts PostgreSQL's values to and from the types of Spin's interfaces. Results for the earlier versions
//! are derived from those for version 4.

use super::generated::fermyon::spin::rdbms_types as v2;
use super::generated::spin::postgres3_0_0::postgres as v3;
use super::generated::spin::postgres4_2_0::postgres as v4;
use super::postgres::conversion_error;
use orbweave_sql::postgres::{Column, Date, Error, Time, Type, Value};
use std::ops::Bound;
use wasmtime::component::{Lift, Lower};

/// The types of one major version.
pub(super) trait Version: 'static {
    type Parameter: Lift + Send + Sync + 'static;
    type Column: Lower + Send + Sync + 'static;
    type Value: Lower + Send + Sync + 'static;
    type RowSet: Lower + Send + Sync + 'static;
    type Error: From<Error> + Lower + Send + Sync + 'static;

    fn parameter(parameter: Self::Parameter) -> Result<Value, Error>;
    fn column(column: Column) -> Self::Column;
    fn value(column: &Column, value: Value) -> Result<Self::Value, Error>;
    fn row_set(columns: Vec<Self::Column>, rows: Vec<Vec<Self::Value>>) -> Self::RowSet;
}

pub(super) struct V2;
pub(super) struct V3;
pub(super) struct V4;

type SpinBound<T> = Option<(T, v4::RangeBoundKind)>;

/// Defines the items that differ between the versions only in their module.
macro_rules! types_of {
    ($version:ident) => {
        type Parameter = $version::ParameterValue;
        type Column = $version::Column;
        type Value = $version::DbValue;
        type RowSet = $version::RowSet;
        type Error = $version::Error;

        fn row_set(columns: Vec<Self::Column>, rows: Vec<Vec<Self::Value>>) -> Self::RowSet {
            $version::RowSet { columns, rows }
        }
    };
}

/// Defines the results of an earlier version, which has the cases that all versions have, and `$case`.
macro_rules! results_from_version_4 {
    ($version:ident $(, $case:ident)*) => {
        results_from_version_4!(
            @cases $version: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary $($case)*
        );
    };
    (@cases $version:ident: $($case:ident)*) => {
        fn column(column: Column) -> Self::Column {
            use v4::DbDataType as Newest;
            let data_type = match data_type(&column) {
                $(Newest::$case => $version::DbDataType::$case,)*
                Newest::Uuid | Newest::Jsonb | Newest::Decimal => $version::DbDataType::Str,
                _ => $version::DbDataType::Other,
            };
            $version::Column { name: column.name, data_type }
        }

        fn value(column: &Column, value: Value) -> Result<Self::Value, Error> {
            if let Value::Text(text) | Value::Numeric(text) = value {
                return Ok($version::DbValue::Str(text));
            }
            Ok(match V4::value(column, value)? {
                $(v4::DbValue::$case(value) => $version::DbValue::$case(value),)*
                v4::DbValue::DbNull => $version::DbValue::DbNull,
                _ => $version::DbValue::Unsupported,
            })
        }
    };
}

impl Version for V2 {
    types_of!(v2);
    results_from_version_4!(v2);

    fn parameter(parameter: v2::ParameterValue) -> Result<Value, Error> {
        use v2::ParameterValue as P;
        Ok(match parameter {
            P::Boolean(value) => Value::Bool(value),
            P::Int8(number) => Value::Int16(number.into()),
            P::Int16(number) => Value::Int16(number),
            P::Int32(number) => Value::Int32(number),
            P::Int64(number) => Value::Int64(number),
            P::Uint8(number) => Value::Int16(number.into()),
            P::Uint16(number) => Value::Int32(number.into()),
            P::Uint32(number) => Value::Int64(number.into()),
            P::Uint64(number) => Value::Numeric(number.to_string()),
            P::Floating32(number) => Value::Float32(number),
            P::Floating64(number) => Value::Float64(number),
            P::Str(text) => Value::Text(text),
            P::Binary(bytes) => Value::Bytes(bytes),
            P::DbNull => Value::Null,
        })
    }
}

impl Version for V3 {
    types_of!(v3);
    results_from_version_4!(v3, Date, Time, Datetime, Timestamp);

    fn parameter(parameter: v3::ParameterValue) -> Result<Value, Error> {
        macro_rules! same_case {
            ($($case:ident)*) => {
                match parameter {
                    $(v3::ParameterValue::$case(value) => v4::ParameterValue::$case(value),)*
                    v3::ParameterValue::DbNull => v4::ParameterValue::DbNull,
                }
            };
        }
        V4::parameter(
            same_case!(Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary Date Time Datetime Timestamp),
        )
    }
}

impl Version for V4 {
    types_of!(v4);

    fn parameter(parameter: v4::ParameterValue) -> Result<Value, Error> {
        use v4::ParameterValue as P;
        Ok(match parameter {
            P::Boolean(value) => Value::Bool(value),
            P::Int8(number) => Value::Int16(number.into()),
            P::Int16(number) => Value::Int16(number),
            P::Int32(number) => Value::Int32(number),
            P::Int64(number) => Value::Int64(number),
            P::Floating32(number) => Value::Float32(number),
            P::Floating64(number) => Value::Float64(number),
            P::Str(text) | P::Uuid(text) => Value::Text(text),
            P::Binary(bytes) => Value::Bytes(bytes),
            P::Date((year, month, day)) => Value::Date(Date::Day(year, month, day)),
            P::Time((hour, minute, second, nanosecond)) => {
                Value::Time(Time { hour, minute, second, nanosecond })
            }
            P::Datetime((year, month, day, hour, minute, second, nanosecond)) => {
                Value::Timestamp(Date::Day(year, month, day), Time { hour, minute, second, nanosecond })
            }
            P::Timestamp(seconds) => Value::UnixTime(seconds),
            P::Jsonb(bytes) => Value::Text(
                String::from_utf8(bytes)
                    .map_err(|_| Error::Parameter("a JSON value is not UTF-8".to_owned()))?,
            ),
            P::Decimal(text) => Value::Numeric(text),
            P::RangeInt32(bounds) => range_parameter(bounds, Value::Int32),
            P::RangeInt64(bounds) => range_parameter(bounds, Value::Int64),
            P::RangeDecimal(bounds) => range_parameter(bounds, Value::Numeric),
            P::ArrayInt32(items) => array_parameter(items, Value::Int32),
            P::ArrayInt64(items) => array_parameter(items, Value::Int64),
            P::ArrayDecimal(items) => array_parameter(items, Value::Numeric),
            P::ArrayStr(items) => array_parameter(items, Value::Text),
            P::Interval(v4::Interval { micros, days, months }) => {
                Value::Interval { months, days, microseconds: micros }
            }
            P::DbNull => Value::Null,
        })
    }

    fn column(column: Column) -> v4::Column {
        v4::Column { data_type: data_type(&column), name: column.name }
    }

    fn value(column: &Column, value: Value) -> Result<v4::DbValue, Error> {
        use v4::{DbDataType as T, DbValue as V};
        let converted = match (known_type(&column.data_type), value) {
            (_, Value::Null) => Some(V::DbNull),
            (None, Value::Other(bytes) | Value::MacAddress(bytes)) => Some(V::Unsupported(bytes)),
            (None, _) => Some(V::Unsupported(Vec::new())),
            (Some(T::Int8), Value::Int16(number)) => i8::try_from(number).ok().map(V::Int8),
            (Some(T::Uuid), Value::Text(text)) => Some(V::Uuid(text)),
            (Some(T::Jsonb), Value::Text(text)) => Some(V::Jsonb(text.into_bytes())),
            (Some(T::RangeInt32), range) => to_range(range, 0, to_int32).map(V::RangeInt32),
            (Some(T::RangeInt64), range) => to_range(range, 0, to_int64).map(V::RangeInt64),
            (Some(T::RangeDecimal), range) => to_range(range, "0".to_owned(), to_text).map(V::RangeDecimal),
            (Some(T::ArrayInt32), array) => to_array(array, to_int32).map(V::ArrayInt32),
            (Some(T::ArrayInt64), array) => to_array(array, to_int64).map(V::ArrayInt64),
            (Some(T::ArrayDecimal), array) => to_array(array, to_text).map(V::ArrayDecimal),
            (Some(T::ArrayStr), array) => to_array(array, to_text).map(V::ArrayStr),
            (_, value) => to_scalar(value),
        };
        converted.ok_or_else(|| conversion_error(column))
    }
}

fn data_type(column: &Column) -> v4::DbDataType {
    known_type(&column.data_type).unwrap_or_else(|| v4::DbDataType::Other(column.type_name.clone()))
}

fn known_type(of: &Type) -> Option<v4::DbDataType> {
    use v4::DbDataType as T;
    Some(match of {
        Type::Bool => T::Boolean,
        Type::Byte => T::Int8,
        Type::Int16 => T::Int16,
        Type::Int32 => T::Int32,
        // Not `money`: its value counts the smallest unit, but the server reads a parameter as whole units.
        Type::Int64 => T::Int64,
        Type::Float32 => T::Floating32,
        Type::Float64 => T::Floating64,
        Type::Numeric => T::Decimal,
        Type::Text | Type::Varchar | Type::Char | Type::Name | Type::Xml | Type::Inet | Type::Cidr => T::Str,
        Type::Json | Type::Jsonb => T::Jsonb,
        Type::Uuid => T::Uuid,
        Type::Bytes => T::Binary,
        Type::Date => T::Date,
        Type::Time => T::Time,
        Type::Timestamp | Type::TimestampTz => T::Datetime,
        Type::Interval => T::Interval,
        Type::Range(of) => match **of {
            Type::Int32 => T::RangeInt32,
            Type::Int64 => T::RangeInt64,
            Type::Numeric => T::RangeDecimal,
            _ => return None,
        },
        Type::Array(of) => match known_type(of)? {
            T::Int16 | T::Int32 => T::ArrayInt32,
            T::Int64 => T::ArrayInt64,
            T::Decimal => T::ArrayDecimal,
            T::Str | T::Uuid | T::Jsonb => T::ArrayStr,
            _ => return None,
        },
        _ => return None,
    })
}

fn to_scalar(value: Value) -> Option<v4::DbValue> {
    use v4::DbValue as V;
    Some(match value {
        Value::Bool(value) => V::Boolean(value),
        Value::Int16(number) => V::Int16(number),
        Value::Int32(number) => V::Int32(number),
        Value::Int64(number) => V::Int64(number),
        Value::Float32(number) => V::Floating32(number),
        Value::Float64(number) => V::Floating64(number),
        Value::Numeric(text) => V::Decimal(text),
        Value::Text(text) => V::Str(text),
        Value::Bytes(bytes) => V::Binary(bytes),
        Value::Date(Date::Day(year, month, day)) => V::Date((year, month, day)),
        Value::Time(Time { hour, minute, second, nanosecond }) => V::Time((hour, minute, second, nanosecond)),
        Value::Timestamp(Date::Day(year, month, day), Time { hour, minute, second, nanosecond }) => {
            V::Datetime((year, month, day, hour, minute, second, nanosecond))
        }
        Value::Interval { months, days, microseconds } => {
            V::Interval(v4::Interval { micros: microseconds, days, months })
        }
        _ => return None,
    })
}

fn range_parameter<T>((lower, upper): (SpinBound<T>, SpinBound<T>), to_value: fn(T) -> Value) -> Value {
    let to_bound = |bound| match bound {
        Some((value, v4::RangeBoundKind::Inclusive)) => Bound::Included(to_value(value)),
        Some((value, v4::RangeBoundKind::Exclusive)) => Bound::Excluded(to_value(value)),
        None => Bound::Unbounded,
    };
    Value::Range(Box::new((to_bound(lower), to_bound(upper))))
}

fn array_parameter<T>(items: Vec<Option<T>>, to_value: fn(T) -> Value) -> Value {
    Value::Array(items.into_iter().map(|item| item.map_or(Value::Null, to_value)).collect())
}

/// The interface has no empty range, so that becomes `[zero, zero)`.
fn to_range<T: Clone>(
    value: Value,
    zero: T,
    read: fn(Value) -> Option<T>,
) -> Option<(SpinBound<T>, SpinBound<T>)> {
    use v4::RangeBoundKind::{Exclusive, Inclusive};
    let to_bound = |bound| match bound {
        Bound::Included(value) => Some(Some((read(value)?, Inclusive))),
        Bound::Excluded(value) => Some(Some((read(value)?, Exclusive))),
        Bound::Unbounded => Some(None),
    };
    match value {
        Value::Range(bounds) => Some((to_bound(bounds.0)?, to_bound(bounds.1)?)),
        Value::EmptyRange => Some((Some((zero.clone(), Inclusive)), Some((zero, Exclusive)))),
        _ => None,
    }
}

fn to_array<T>(value: Value, read: fn(Value) -> Option<T>) -> Option<Vec<Option<T>>> {
    let Value::Array(items) = value else { return None };
    items
        .into_iter()
        .map(|item| if item == Value::Null { Some(None) } else { read(item).map(Some) })
        .collect()
}

fn to_int32(value: Value) -> Option<i32> {
    to_int64(value)?.try_into().ok()
}

fn to_int64(value: Value) -> Option<i64> {
    match value {
        Value::Int16(number) => Some(number.into()),
        Value::Int32(number) => Some(number.into()),
        Value::Int64(number) => Some(number),
        _ => None,
    }
}

fn to_text(value: Value) -> Option<String> {
    if let Value::Text(text) | Value::Numeric(text) = value { Some(text) } else { None }
}
