//! Streaming encoder and decoder for output packs that may not fit into memory. The format is the same as
//! that of [`Outputs`](super::Outputs).

use super::TaskOutput;
use minicbor::Encoder;
use orbweave_model::wire::WireError;
use std::convert::Infallible;

/// Maximum length, in bytes, of a task's failure reason.
const FAILURE_REASON_BYTES_MAX: u64 = 1 << 20;
/// The key of the [archive](super::files) of a task's files. Earlier releases skip it.
const FILES_KEY: u64 = 5;

/// Returns the encoded header of a batch's output blob, for a batch of `tasks` tasks. The header precedes the
/// first task.
pub fn head(tasks: u64) -> Vec<u8> {
    encode_cbor(|e| e.map(1)?.u8(0)?.array(tasks).map(drop))
}

/// The CBOR framing around one task's standard output and standard error in a batch's output blob.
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
        Self::with_files(end, stdout_bytes, stderr_bytes, 0)
    }

    /// Like [`Self::new`], for a task whose files follow the frame as an archive of `archive_bytes`.
    #[doc(hidden)]
    pub fn with_files(end: &TaskOutput, stdout_bytes: u64, stderr_bytes: u64, archive_bytes: u64) -> Self {
        let has_files = archive_bytes > 0;
        let fields =
            3 + u64::from(end.status.is_some()) + u64::from(end.failure.is_some()) + u64::from(has_files);
        let before = encode_cbor(|e| {
            e.map(fields)?;
            if let Some(status) = end.status {
                e.u8(0)?.i32(status)?;
            }
            if let Some(failure) = &end.failure {
                e.u8(1)?.str(failure)?;
            }
            e.u8(2)?.bytes_len(stdout_bytes).map(drop)
        });
        let between = encode_cbor(|e| e.u8(3)?.bytes_len(stderr_bytes).map(drop));
        let after = encode_cbor(|e| {
            e.u8(4)?.u32(end.runs)?;
            if has_files {
                e.u64(FILES_KEY)?.bytes_len(archive_bytes)?;
            }
            Ok(())
        });
        Self { before, between, after }
    }

    /// Returns the encoded size of the task, including its outputs.
    pub fn bytes(&self, stdout_bytes: u64, stderr_bytes: u64) -> u64 {
        let frame = self.before.len() + self.between.len() + self.after.len();
        stdout_bytes.saturating_add(stderr_bytes).saturating_add(frame as u64)
    }
}

fn encode_cbor(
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

/// An item decoded from a batch's output blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part<'a> {
    /// The next chunk of the current task's output.
    Output(Stream, &'a [u8]),
    /// The end of the current task: its result, with empty `stdout` and `stderr`.
    End(TaskOutput),
}

/// A streaming decoder for a batch's output blob. The input may be split at any byte.
#[derive(Debug, Default)]
pub struct Reader {
    expected_item: ExpectedItem,
    /// The bytes received so far of the current CBOR item's header.
    partial_header: Vec<u8>,
    /// The byte or text string that is being read: the task field to which it belongs, and the number of
    /// bytes left.
    current_string: Option<(TaskField, u64)>,
    top_level_keys_left: u64,
    tasks_left: u64,
    task_fields_left: u64,
    /// Bit set of the keys read so far for the current task.
    seen_field_bits: u8,
    has_seen_task_list: bool,
    current_task: TaskOutput,
    failure_reason_bytes: Option<Vec<u8>>,
}

/// The kind of CBOR item that the reader expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ExpectedItem {
    #[default]
    TopLevelMap,
    TopLevelKey,
    TaskList,
    Task,
    TaskFieldKey,
    TaskFieldValue(TaskField),
    /// The value of an unknown key, which the reader skips. `items_left_to_skip` counts CBOR items. `is_inside_task`
    /// is true if the key is inside a task, and false if it is at the top level.
    UnknownValue {
        items_left_to_skip: u64,
        is_inside_task: bool,
    },
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskField {
    Status,
    Failure,
    Output(Stream),
    RunCount,
    Files,
    Unknown,
}

impl TaskField {
    /// Returns the field's bit in the set of keys that were read.
    fn seen_fields_mask(self) -> u8 {
        match self {
            Self::Status => 1,
            Self::Failure => 1 << 1,
            Self::Output(Stream::Stdout) => 1 << 2,
            Self::Output(Stream::Stderr) => 1 << 3,
            Self::RunCount => 1 << 4,
            Self::Files => 1 << FILES_KEY,
            Self::Unknown => 0,
        }
    }
}

/// The CBOR major type of unsigned integers. The constants that follow are the other major types.
const MAJOR_UNSIGNED: u8 = 0;
const MAJOR_NEGATIVE: u8 = 1;
const MAJOR_BYTES: u8 = 2;
const MAJOR_TEXT: u8 = 3;
const MAJOR_ARRAY: u8 = 4;
const MAJOR_MAP: u8 = 5;
const MAJOR_TAG: u8 = 6;
const MAJOR_SIMPLE: u8 = 7;
/// The CBOR simple value for null.
const CBOR_NULL: u64 = 22;
/// Bit set of the fields that every task must have: standard output, standard error and run count. They are
/// required because a missing output field would otherwise look like an empty output.
const REQUIRED_FIELDS: u8 = 1 << 2 | 1 << 3 | 1 << 4;

fn malformed_pack_error(why: &str) -> WireError {
    WireError::Malformed { what: "the output of a batch", why: why.to_owned() }
}

impl Reader {
    /// Skips a task's standard output or standard error, if it comes next in the input. Returns which stream
    /// was skipped, and its remaining length. The next call to `feed` must pass the bytes that follow the
    /// skipped output.
    pub fn skip_output(&mut self) -> Option<(Stream, u64)> {
        let (TaskField::Output(stream), left) = self.current_string? else { return None };
        self.current_string = None;
        Some((stream, left))
    }

    /// Decodes `bytes` until a [`Part`] is complete or a task's output starts. Returns the number of bytes
    /// consumed and the part, if any. Call this repeatedly until all bytes are consumed and no part is
    /// returned.
    pub fn feed<'a>(&mut self, bytes: &'a [u8]) -> Result<(usize, Option<Part<'a>>), WireError> {
        self.feed_with_files(bytes, &mut None)
    }

    /// Like [`Self::feed`], but stores the chunk of the current task's archive, if one was read, in `files`.
    #[doc(hidden)]
    pub fn feed_with_files<'a>(
        &mut self,
        bytes: &'a [u8],
        files: &mut Option<&'a [u8]>,
    ) -> Result<(usize, Option<Part<'a>>), WireError> {
        let mut read = 0;
        loop {
            if let Some((field, left)) = self.current_string {
                let length = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len() - read);
                let chunk = &bytes[read..read + length];
                read += length;
                let left = left - length as u64;
                self.current_string = (left > 0).then_some((field, left));
                match field {
                    TaskField::Output(stream) if length > 0 => {
                        return Ok((read, Some(Part::Output(stream, chunk))));
                    }
                    TaskField::Files if length > 0 => *files = Some(chunk),
                    TaskField::Failure => {
                        self.failure_reason_bytes.get_or_insert_default().extend_from_slice(chunk)
                    }
                    _ => {}
                }
                if left > 0 {
                    return Ok((read, None));
                }
                continue;
            }
            // Report the end of a task only after all its fields were read.
            if self.expected_item == ExpectedItem::TaskFieldKey && self.task_fields_left == 0 {
                return Ok((read, Some(Part::End(self.end_task()?))));
            }
            if read == bytes.len() {
                return Ok((read, None));
            }
            if self.expected_item == ExpectedItem::End {
                return Err(malformed_pack_error("it has trailing bytes"));
            }
            self.partial_header.push(bytes[read]);
            read += 1;
            if let Some((major, value)) = parse_header(&self.partial_header)? {
                self.partial_header.clear();
                self.handle_item(major, value)?;
                if matches!(self.current_string, Some((TaskField::Output(_), _))) {
                    return Ok((read, None));
                }
            }
        }
    }

    /// Checks that the pack is complete. Must be called after all bytes were fed, to detect truncation.
    pub fn finish(&self) -> Result<(), WireError> {
        let is_complete = self.expected_item == ExpectedItem::End
            && self.current_string.is_none()
            && self.has_seen_task_list;
        if is_complete { Ok(()) } else { Err(malformed_pack_error("it is truncated")) }
    }

    fn end_task(&mut self) -> Result<TaskOutput, WireError> {
        if std::mem::take(&mut self.seen_field_bits) & REQUIRED_FIELDS != REQUIRED_FIELDS {
            return Err(malformed_pack_error("a task lacks a required field"));
        }
        let mut task = std::mem::take(&mut self.current_task);
        if let Some(failure) = self.failure_reason_bytes.take() {
            let failure = String::from_utf8(failure)
                .map_err(|_| malformed_pack_error("a failure reason is not valid UTF-8"))?;
            task.failure = Some(failure);
        }
        self.tasks_left -= 1;
        self.expected_item =
            if self.tasks_left > 0 { ExpectedItem::Task } else { self.finish_top_level_entry() };
        Ok(task)
    }

    fn finish_top_level_entry(&mut self) -> ExpectedItem {
        self.top_level_keys_left = self.top_level_keys_left.saturating_sub(1);
        if self.top_level_keys_left == 0 { ExpectedItem::End } else { ExpectedItem::TopLevelKey }
    }

    fn finish_task_field(&mut self) -> ExpectedItem {
        self.task_fields_left = self.task_fields_left.saturating_sub(1);
        ExpectedItem::TaskFieldKey
    }

    fn handle_item(&mut self, major: u8, value: u64) -> Result<(), WireError> {
        self.expected_item = match (self.expected_item, major) {
            (ExpectedItem::TopLevelMap, MAJOR_MAP) => {
                self.top_level_keys_left = value;
                if value == 0 { ExpectedItem::End } else { ExpectedItem::TopLevelKey }
            }
            (ExpectedItem::TopLevelKey, MAJOR_UNSIGNED) if value == 0 && !self.has_seen_task_list => {
                self.has_seen_task_list = true;
                ExpectedItem::TaskList
            }
            (ExpectedItem::TopLevelKey, MAJOR_UNSIGNED) if value == 0 => {
                return Err(malformed_pack_error("it has two task lists"));
            }
            (ExpectedItem::TopLevelKey, MAJOR_UNSIGNED) => {
                ExpectedItem::UnknownValue { items_left_to_skip: 1, is_inside_task: false }
            }
            (ExpectedItem::TaskList, MAJOR_ARRAY) => {
                self.tasks_left = value;
                if value == 0 { self.finish_top_level_entry() } else { ExpectedItem::Task }
            }
            (ExpectedItem::Task, MAJOR_MAP) => {
                self.task_fields_left = value;
                ExpectedItem::TaskFieldKey
            }
            (ExpectedItem::TaskFieldKey, MAJOR_UNSIGNED)
                if value <= FILES_KEY && self.seen_field_bits >> value & 1 == 1 =>
            {
                return Err(malformed_pack_error("a task has a duplicate field"));
            }
            (ExpectedItem::TaskFieldKey, MAJOR_UNSIGNED) => match value {
                0 => ExpectedItem::TaskFieldValue(TaskField::Status),
                1 => ExpectedItem::TaskFieldValue(TaskField::Failure),
                2 => ExpectedItem::TaskFieldValue(TaskField::Output(Stream::Stdout)),
                3 => ExpectedItem::TaskFieldValue(TaskField::Output(Stream::Stderr)),
                4 => ExpectedItem::TaskFieldValue(TaskField::RunCount),
                FILES_KEY => ExpectedItem::TaskFieldValue(TaskField::Files),
                _ => ExpectedItem::UnknownValue { items_left_to_skip: 1, is_inside_task: true },
            },
            (ExpectedItem::TaskFieldValue(field), _) => {
                self.seen_field_bits |= field.seen_fields_mask();
                self.handle_field_value(field, major, value)?;
                self.finish_task_field()
            }
            (ExpectedItem::UnknownValue { items_left_to_skip: items, is_inside_task: in_task }, _) => {
                self.skip_unknown(items, in_task, major, value)?
            }
            _ => return Err(malformed_pack_error("it does not have the structure of a pack")),
        };
        Ok(())
    }

    fn handle_field_value(&mut self, field: TaskField, major: u8, value: u64) -> Result<(), WireError> {
        let status = |value: u64| {
            i32::try_from(value).map_err(|_| malformed_pack_error("an exit status is out of range"))
        };
        match (field, major) {
            (TaskField::Status, MAJOR_UNSIGNED) => self.current_task.status = Some(status(value)?),
            (TaskField::Status, MAJOR_NEGATIVE) => self.current_task.status = Some(-1 - status(value)?),
            (TaskField::Status | TaskField::Failure, MAJOR_SIMPLE) if value == CBOR_NULL => {}
            (TaskField::RunCount, MAJOR_UNSIGNED) => {
                self.current_task.runs =
                    u32::try_from(value).map_err(|_| malformed_pack_error("a run count is out of range"))?;
            }
            (TaskField::Output(_) | TaskField::Files, MAJOR_BYTES) => self.start_string(field, value),
            (TaskField::Failure, MAJOR_TEXT) if value <= FAILURE_REASON_BYTES_MAX => {
                self.failure_reason_bytes = Some(Vec::new());
                self.start_string(field, value);
            }
            _ => return Err(malformed_pack_error("a task field has an invalid type or size")),
        }
        Ok(())
    }

    fn start_string(&mut self, field: TaskField, length: u64) {
        self.current_string = (length > 0).then_some((field, length));
    }

    /// Skips an item that is unknown to this version. Its nested items are added to the number of items to
    /// skip.
    fn skip_unknown(
        &mut self,
        items: u64,
        in_task: bool,
        major: u8,
        value: u64,
    ) -> Result<ExpectedItem, WireError> {
        let within = match major {
            MAJOR_BYTES | MAJOR_TEXT => {
                self.start_string(TaskField::Unknown, value);
                0
            }
            MAJOR_ARRAY => value,
            MAJOR_MAP => value.saturating_mul(2),
            MAJOR_TAG => 1,
            _ => 0,
        };
        let items =
            (items - 1).checked_add(within).ok_or_else(|| malformed_pack_error("it has too many items"))?;
        Ok(match (items, in_task) {
            (0, true) => self.finish_task_field(),
            (0, false) => self.finish_top_level_entry(),
            _ => ExpectedItem::UnknownValue { items_left_to_skip: items, is_inside_task: in_task },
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
        _ => return Err(malformed_pack_error("an item has no definite length")),
    };
    let value = rest.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    // A float or a two-byte simple value: map both to a type that no field accepts.
    let major = if major == MAJOR_SIMPLE { MAJOR_SIMPLE + 1 } else { major };
    Ok((rest.len() == length).then_some((major, value)))
}

#[cfg(test)]
mod tests;
