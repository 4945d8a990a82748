//! PostgreSQL, as guests see it.

mod address;

pub use address::{Address, Server};

use futures::future::BoxFuture;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The databases of one workload.
pub trait Databases: Send + Sync {
    /// Opens a connection, without contacting the server: the first statement does that.
    ///
    /// `address` is the name of an entry in the manifest, or a URL or `key=value` string that matches one.
    /// `None` selects the entry `default`, or the only entry. `root_certificates` is PEM from the guest, and
    /// is used only if the entry has no secret. Fails with [`Error::Denied`].
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn Connection>, Error>;
}

/// A connection, which runs its statements one after another in one session of the server.
///
/// Each method finishes within `timeout`. Dropping its future cancels the statement on the server. Dropping
/// the connection has the effect of [`Connection::end_session`].
pub trait Connection: Send + Sync {
    /// Runs one statement, and returns all its rows.
    fn query(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Rows, Error>>;

    /// Runs one statement, and returns the number of rows that it affected.
    fn execute(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<u64, Error>>;

    /// Runs statements that are separated by semicolons, and discards their rows.
    fn execute_batch(&self, sql: String, timeout: Duration) -> BoxFuture<'static, Result<(), Error>>;

    /// Has the server parse a statement, without running it. Nothing is kept: a caller that offers prepared
    /// statements keeps the text, and passes it to [`Connection::execute`].
    fn check(&self, sql: String, timeout: Duration) -> BoxFuture<'static, Result<(), Error>>;

    /// Cancels a running statement, rolls back an open transaction and discards the session's state, without
    /// waiting. The next statement starts a new session. The runtime calls it when a guest's call ends.
    fn end_session(&self);
}

/// The result of one statement.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Rows {
    /// The columns, which are known even if there are no rows.
    pub columns: Vec<Column>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
}

/// A column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The server's name for the type, such as `int4` or `_text`.
    pub type_name: String,
    /// The type, which determines the variant of the column's values.
    pub data_type: Type,
}

/// The type of a column. A domain has its base type. Values have the [`Value`] variant of the same name,
/// unless another is stated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants are PostgreSQL's types")]
pub enum Type {
    Bool,
    /// `"char"`, the type of one byte: [`Value::Int16`], from -128 to 127.
    Byte,
    Int16,
    Int32,
    /// Also `oid`.
    Int64,
    Float32,
    Float64,
    Numeric,
    /// [`Value::Int64`], in the currency's smallest unit.
    Money,
    /// Also enumerations and `citext`.
    Text,
    /// [`Value::Text`].
    Varchar,
    /// `char(n)`: [`Value::Text`].
    Char,
    /// [`Value::Text`].
    Name,
    /// [`Value::Text`].
    Xml,
    /// [`Value::Text`].
    Json,
    /// [`Value::Text`].
    Jsonb,
    /// [`Value::Text`].
    Uuid,
    /// [`Value::Text`].
    Inet,
    /// [`Value::Text`].
    Cidr,
    Bytes,
    /// [`Value::Bits`].
    Bit,
    /// [`Value::Bits`].
    Varbit,
    /// [`Value::MacAddress`], of six bytes.
    MacAddress,
    /// [`Value::MacAddress`], of eight bytes.
    MacAddress8,
    Date,
    Time,
    TimeTz,
    Timestamp,
    /// [`Value::Timestamp`], in UTC.
    TimestampTz,
    Interval,
    /// [`Value::Points`], with one point.
    Point,
    /// [`Value::Points`], with two points on the line.
    Line,
    /// [`Value::Points`], with the two ends.
    Segment,
    /// [`Value::Points`], with the lower left and the upper right corner.
    Box,
    /// [`Value::Points`].
    Path,
    /// [`Value::Points`].
    Polygon,
    Circle,
    Lsn,
    Hstore,
    Range(Box<Type>),
    /// Also `int2vector`.
    Array(Box<Type>),
    Other,
}

/// A parameter, or a cell of a result.
///
/// The server converts a parameter to the type that the statement needs. So any integer fits any numeric
/// type, and [`Value::Text`] fits every type, in that type's input syntax.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// SQL's `NULL`.
    Null,
    /// A Boolean.
    Bool(bool),
    /// A `smallint`.
    Int16(i16),
    /// An `integer`.
    Int32(i32),
    /// A `bigint`.
    Int64(i64),
    /// A `real`.
    Float32(f32),
    /// A `double precision`.
    Float64(f64),
    /// A decimal number of any precision, `NaN`, `Infinity` or `-Infinity`.
    Numeric(String),
    /// Text, or a value in its text form.
    Text(String),
    /// A `bytea`.
    Bytes(Vec<u8>),
    /// The number of bits, and the bits, starting with the highest of the first byte.
    Bits(u32, Vec<u8>),
    /// A MAC address.
    MacAddress(Vec<u8>),
    /// A date.
    Date(Date),
    /// A time of day.
    Time(Time),
    /// A time of day, and its zone's offset in seconds east of UTC.
    TimeTz(Time, i32),
    /// A date and time. Where a zone is needed, it is UTC.
    Timestamp(Date, Time),
    /// A date and time, and its zone's offset in seconds east of UTC. Only a parameter.
    TimestampAtOffset(Date, Time, i32),
    /// Seconds since 1970. Only a parameter.
    UnixTime(i64),
    /// A length of time.
    Interval {
        /// Whole months.
        months: i32,
        /// Whole days.
        days: i32,
        /// The rest.
        microseconds: i64,
    },
    /// The `(x, y)` points of a geometric value.
    Points(Vec<(f64, f64)>),
    /// The centre and the radius.
    Circle((f64, f64), f64),
    /// A position in the write-ahead log.
    Lsn(u64),
    /// Keys and their values.
    Hstore(Vec<(String, Option<String>)>),
    /// The lower and upper bound of a range.
    Range(Box<(Bound<Value>, Bound<Value>)>),
    /// A range that contains nothing.
    EmptyRange,
    /// An array, whose elements may be null. With several dimensions, the elements are arrays.
    Array(Vec<Value>),
    /// A value of [`Type::Other`], in the server's binary format.
    Other(Vec<u8>),
}

/// A day in the Gregorian calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Date {
    /// Earlier than every day.
    NegativeInfinity,
    /// The year, in which 0 is 1 BC, and the month and day, which start at 1.
    Day(i32, u8, u8),
    /// Later than every day.
    Infinity,
}

/// A time of day, up to 24:00:00. The server keeps microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs, reason = "the names are the units")]
pub struct Time {
    pub hour: u8,
    pub minute: u8,
    pub second: u8,
    pub nanosecond: u32,
}

/// The reason why a statement failed. Each text starts with a fixed word, by which guests tell them apart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The manifest does not grant the database, or the address is malformed. Nothing was sent.
    #[error("denied: {0}")]
    Denied(String),
    /// The statement did not run, and may be repeated. If the session was lost, its transaction was rolled
    /// back.
    #[error("unavailable: {0}")]
    NotApplied(String),
    /// The connection was lost after the statement was sent. It may or may not have taken effect.
    #[error("indeterminate: {0}")]
    Indeterminate(String),
    /// The statement was cancelled at its deadline. It may or may not have taken effect.
    #[error("timeout: {0}")]
    Timeout(String),
    /// A parameter is invalid, or their number is wrong. The statement did not run.
    #[error("parameter: {0}")]
    Parameter(String),
    /// The server refused the statement.
    #[error("{0}")]
    Server(Box<ServerError>),
    /// The result exceeds the limit. The statement may or may not have taken effect.
    #[error("too-large: {0}")]
    TooLarge(String),
    /// A value of the result cannot be decoded. The statement may or may not have taken effect.
    #[error("conversion: {0}")]
    Conversion(String),
}

/// An error that the server reported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("postgres {code}: {message}")]
pub struct ServerError {
    /// The SQLSTATE, such as `23505`.
    pub code: String,
    /// `ERROR`, `FATAL` or `PANIC`.
    pub severity: String,
    /// The primary message.
    pub message: String,
    /// The secondary message.
    pub detail: Option<String>,
    /// The other fields that are present: `hint`, `position`, `where`, `schema`, `table`, `column`,
    /// `datatype` and `constraint`.
    pub extras: Vec<(String, String)>,
}
