//! Streaming encoder and decoder for output packs that may not fit into memory. The format is the same as
//! that of [`Outputs`](super::Outputs).

use super::TaskOutput;
use minicbor::Encoder;
use orbweave_model::wire::WireError;
use std::convert::Infallible;

/// Maximum length, in bytes, of a task's failure reason.
const FAILURE_BYTES_MAX: u64 = 1 << 20;

/// Returns the header that precedes the first task in a pack of `tasks` tasks.
pub fn head(tasks: u64) -> Vec<u8> {
    encoded(|e| e.map(1)?.u8(0)?.array(tasks).map(drop))
}

/// The encoded bytes that surround one task's standard output and standard error in a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The bytes before the standard output.
    pub before: Vec<u8>,
    /// The bytes between the standard output and the standard error.
    pub between: Vec<u8>,
    /// The bytes after the standard error.
    pub after: Vec<u8>,
}

impl Frame {
    /// Creates the frame for a task with the result `end` and outputs of the given sizes. The `stdout` and
    /// `stderr` fields of `end` are ignored.
    pub fn new(end: &TaskOutput, stdout_bytes: u64, stderr_bytes: u64) -> Self {
        let fields = 3 + u64::from(end.status.is_some()) + u64::from(end.failure.is_some());
        let before = encoded(|e| {
            e.map(fields)?;
            if let Some(status) = end.status {
                e.u8(0)?.i32(status)?;
            }
            if let Some(failure) = &end.failure {
                e.u8(1)?.str(failure)?;
            }
            e.u8(2)?.bytes_len(stdout_bytes).map(drop)
        });
        let between = encoded(|e| e.u8(3)?.bytes_len(stderr_bytes).map(drop));
        Self { before, between, after: encoded(|e| e.u8(4)?.u32(end.runs).map(drop)) }
    }

    /// Returns the encoded size of the task, including its outputs.
    pub fn bytes(&self, stdout_bytes: u64, stderr_bytes: u64) -> u64 {
        let frame = self.before.len() + self.between.len() + self.after.len();
        stdout_bytes.saturating_add(stderr_bytes).saturating_add(frame as u64)
    }
}

fn encoded(
    write: impl FnOnce(&mut Encoder<Vec<u8>>) -> Result<(), minicbor::encode::Error<Infallible>>,
) -> Vec<u8> {
    let mut encoder = Encoder::new(Vec::new());
    // Writing to a Vec cannot fail.
    let _ = write(&mut encoder);
    encoder.into_writer()
}

/// One of the two outputs of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// An item decoded from an output pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part<'a> {
    /// The next chunk of the current task's output.
    Output(Stream, &'a [u8]),
    /// The end of the current task: its result, with empty `stdout` and `stderr`.
    End(TaskOutput),
}

/// A streaming decoder for an output pack. The input may be split at any byte.
#[derive(Debug, Default)]
pub struct Reader {
    expected: Expected,
    /// The bytes received so far of the current CBOR item's header.
    head: Vec<u8>,
    /// The field of the string being read, and its remaining length.
    string: Option<(Field, u64)>,
    keys_left: u64,
    tasks_left: u64,
    fields_left: u64,
    /// Bit set of the keys read so far for the current task.
    seen_fields: u8,
    has_tasks: bool,
    task: TaskOutput,
    failure: Option<Vec<u8>>,
}

/// The kind of CBOR item that the reader expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Expected {
    #[default]
    Pack,
    Key,
    Tasks,
    Task,
    Field,
    Value(Field),
    /// This many items of an unknown key from a newer version, located in a task or at the top level.
    Unknown {
        items: u64,
        in_task: bool,
    },
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Field {
    Status,
    Failure,
    Output(Stream),
    Runs,
    Unknown,
}

impl Field {
    /// Returns the field's bit in the set of keys that were read.
    fn bit(self) -> u8 {
        match self {
            Self::Status => 1,
            Self::Failure => 1 << 1,
            Self::Output(Stream::Stdout) => 1 << 2,
            Self::Output(Stream::Stderr) => 1 << 3,
            Self::Runs => 1 << 4,
            Self::Unknown => 0,
        }
    }
}

/// Major types of CBOR items.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// The CBOR simple value for null.
const NULL: u64 = 22;
/// The fields that every task must have. Without this check, a pack that lacks one would appear to have
/// shorter outputs.
const REQUIRED_FIELDS: u8 = 1 << 2 | 1 << 3 | 1 << 4;

fn malformed(why: &str) -> WireError {
    WireError::Malformed { what: "the output of a batch", why: why.to_owned() }
}

impl Reader {
    /// If an output comes next, marks it as read and returns its stream and length. The caller must then
    /// continue feeding from the end of that output.
    pub fn skip_output(&mut self) -> Option<(Stream, u64)> {
        let (Field::Output(stream), left) = self.string? else { return None };
        self.string = None;
        Some((stream, left))
    }

    /// Consumes bytes up to the next part or the start of an output, and returns the number of bytes
    /// consumed. Call it repeatedly until it has consumed all bytes and returns no part.
    pub fn feed<'a>(&mut self, bytes: &'a [u8]) -> Result<(usize, Option<Part<'a>>), WireError> {
        let mut read = 0;
        loop {
            if let Some((field, left)) = self.string {
                let length = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len() - read);
                let chunk = &bytes[read..read + length];
                read += length;
                let left = left - length as u64;
                self.string = (left > 0).then_some((field, left));
                match field {
                    Field::Output(stream) if length > 0 => {
                        return Ok((read, Some(Part::Output(stream, chunk))));
                    }
                    Field::Failure => self.failure.get_or_insert_default().extend_from_slice(chunk),
                    _ => {}
                }
                if left > 0 {
                    return Ok((read, None));
                }
                continue;
            }
            // Report the end of a task only after all its fields were read.
            if self.expected == Expected::Field && self.fields_left == 0 {
                return Ok((read, Some(Part::End(self.end_task()?))));
            }
            if read == bytes.len() {
                return Ok((read, None));
            }
            if self.expected == Expected::End {
                return Err(malformed("it has trailing bytes"));
            }
            self.head.push(bytes[read]);
            read += 1;
            if let Some((major, value)) = parse_header(&self.head)? {
                self.head.clear();
                self.handle_item(major, value)?;
                if matches!(self.string, Some((Field::Output(_), _))) {
                    return Ok((read, None));
                }
            }
        }
    }

    /// Checks that the pack is complete. Must be called after all bytes were fed, to detect truncation.
    pub fn finish(&self) -> Result<(), WireError> {
        let is_complete = self.expected == Expected::End && self.string.is_none() && self.has_tasks;
        if is_complete { Ok(()) } else { Err(malformed("it is truncated")) }
    }

    fn end_task(&mut self) -> Result<TaskOutput, WireError> {
        if std::mem::take(&mut self.seen_fields) & REQUIRED_FIELDS != REQUIRED_FIELDS {
            return Err(malformed("a task lacks a required field"));
        }
        let mut task = std::mem::take(&mut self.task);
        if let Some(failure) = self.failure.take() {
            let failure =
                String::from_utf8(failure).map_err(|_| malformed("a failure reason is not valid UTF-8"))?;
            task.failure = Some(failure);
        }
        self.tasks_left -= 1;
        self.expected = if self.tasks_left > 0 { Expected::Task } else { self.after_key() };
        Ok(task)
    }

    fn after_key(&mut self) -> Expected {
        self.keys_left = self.keys_left.saturating_sub(1);
        if self.keys_left == 0 { Expected::End } else { Expected::Key }
    }

    fn after_field(&mut self) -> Expected {
        self.fields_left = self.fields_left.saturating_sub(1);
        Expected::Field
    }

    fn handle_item(&mut self, major: u8, value: u64) -> Result<(), WireError> {
        self.expected = match (self.expected, major) {
            (Expected::Pack, MAP) => {
                self.keys_left = value;
                if value == 0 { Expected::End } else { Expected::Key }
            }
            (Expected::Key, UNSIGNED) if value == 0 && !self.has_tasks => {
                self.has_tasks = true;
                Expected::Tasks
            }
            (Expected::Key, UNSIGNED) if value == 0 => return Err(malformed("it has two task lists")),
            (Expected::Key, UNSIGNED) => Expected::Unknown { items: 1, in_task: false },
            (Expected::Tasks, ARRAY) => {
                self.tasks_left = value;
                if value == 0 { self.after_key() } else { Expected::Task }
            }
            (Expected::Task, MAP) => {
                self.fields_left = value;
                Expected::Field
            }
            (Expected::Field, UNSIGNED) if value < 5 && self.seen_fields >> value & 1 == 1 => {
                return Err(malformed("a task has a duplicate field"));
            }
            (Expected::Field, UNSIGNED) => match value {
                0 => Expected::Value(Field::Status),
                1 => Expected::Value(Field::Failure),
                2 => Expected::Value(Field::Output(Stream::Stdout)),
                3 => Expected::Value(Field::Output(Stream::Stderr)),
                4 => Expected::Value(Field::Runs),
                _ => Expected::Unknown { items: 1, in_task: true },
            },
            (Expected::Value(field), _) => {
                self.seen_fields |= field.bit();
                self.handle_field_value(field, major, value)?;
                self.after_field()
            }
            (Expected::Unknown { items, in_task }, _) => self.skip_unknown(items, in_task, major, value)?,
            _ => return Err(malformed("it does not have the structure of a pack")),
        };
        Ok(())
    }

    fn handle_field_value(&mut self, field: Field, major: u8, value: u64) -> Result<(), WireError> {
        let status =
            |value: u64| i32::try_from(value).map_err(|_| malformed("an exit status is out of range"));
        match (field, major) {
            (Field::Status, UNSIGNED) => self.task.status = Some(status(value)?),
            (Field::Status, NEGATIVE) => self.task.status = Some(-1 - status(value)?),
            (Field::Status | Field::Failure, SIMPLE) if value == NULL => {}
            (Field::Runs, UNSIGNED) => {
                self.task.runs =
                    u32::try_from(value).map_err(|_| malformed("a run count is out of range"))?;
            }
            (Field::Output(_), BYTES) => self.start_string(field, value),
            (Field::Failure, TEXT) if value <= FAILURE_BYTES_MAX => {
                self.failure = Some(Vec::new());
                self.start_string(field, value);
            }
            _ => return Err(malformed("a task field has an invalid type or size")),
        }
        Ok(())
    }

    fn start_string(&mut self, field: Field, length: u64) {
        self.string = (length > 0).then_some((field, length));
    }

    /// Skips an item that is unknown to this version. Its nested items are added to the number of items to
    /// skip.
    fn skip_unknown(
        &mut self,
        items: u64,
        in_task: bool,
        major: u8,
        value: u64,
    ) -> Result<Expected, WireError> {
        let within = match major {
            BYTES | TEXT => {
                self.start_string(Field::Unknown, value);
                0
            }
            ARRAY => value,
            MAP => value.saturating_mul(2),
            TAG => 1,
            _ => 0,
        };
        let items = (items - 1).checked_add(within).ok_or_else(|| malformed("it has too many items"))?;
        Ok(match (items, in_task) {
            (0, true) => self.after_field(),
            (0, false) => self.after_key(),
            _ => Expected::Unknown { items, in_task },
        })
    }
}

/// Parses the header of a CBOR item into its major type and value. Returns `None` if the header is
/// incomplete.
fn parse_header(head: &[u8]) -> Result<Option<(u8, u64)>, WireError> {
    let Some((first, rest)) = head.split_first() else { return Ok(None) };
    let (major, info) = (first >> 5, first & 31);
    let length = match info {
        0..24 => return Ok(Some((major, info.into()))),
        24..28 => 1 << (info - 24),
        _ => return Err(malformed("an item has no definite length")),
    };
    let value = rest.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    // A float or a two-byte simple value: map both to a type that no field accepts.
    let major = if major == SIMPLE { SIMPLE + 1 } else { major };
    Ok((rest.len() == length).then_some((major, value)))
}

#[cfg(test)]
mod tests;
