//! Writes a backup file sequentially.

use super::{Checksum, RECORD_PAYLOAD_BYTES_MAX, Record, file_preamble, record_checksum, tag};
use std::io::{self, BufWriter, Write};

const WRITE_BUFFER_BYTES: usize = 256 * 1024;

/// Writes records to a backup file. The caller is responsible for their order.
pub struct Writer<'a> {
    out: BufWriter<&'a mut dyn Write>,
    previous_checksum: Checksum,
}

impl<'a> Writer<'a> {
    /// Starts a backup file by writing the magic bytes and format version.
    pub fn new(out: &'a mut dyn Write) -> io::Result<Self> {
        let (mut out, preamble) = (BufWriter::with_capacity(WRITE_BUFFER_BYTES, out), file_preamble());
        out.write_all(&preamble)?;
        Ok(Self { out, previous_checksum: blake3::hash(&preamble).into() })
    }

    /// Appends a record. [`Record::End`] also flushes the output.
    pub fn write(&mut self, record: &Record) -> io::Result<()> {
        match record {
            Record::Header { created_ms, workload_name: source } => {
                self.write_frame(tag::HEADER, &[&created_ms.to_be_bytes(), source.as_bytes()])
            }
            Record::Store(name) => self.write_frame(tag::STORE, &[name.as_bytes()]),
            Record::Entry(key, value) => {
                let length = u16::try_from(key.len()).map_err(io::Error::other)?;
                self.write_frame(tag::ENTRY, &[&length.to_be_bytes(), key.as_bytes(), value])
            }
            Record::Container(name) => self.write_frame(tag::CONTAINER, &[name.as_bytes()]),
            Record::Object(name) => self.write_frame(tag::OBJECT, &[name.as_bytes()]),
            Record::ObjectChunk(bytes) => bytes
                .chunks(RECORD_PAYLOAD_BYTES_MAX)
                .try_for_each(|chunk| self.write_frame(tag::DATA, &[chunk])),
            Record::End => {
                self.write_frame(tag::END, &[])?;
                self.out.flush()
            }
        }
    }

    fn write_frame(&mut self, tag: u8, payload: &[&[u8]]) -> io::Result<()> {
        let length: usize = payload.iter().map(|part| part.len()).sum();
        let mut head = [tag; 5];
        head[1..].copy_from_slice(&u32::try_from(length).map_err(io::Error::other)?.to_be_bytes());
        self.previous_checksum = record_checksum(&self.previous_checksum, &head, payload);
        self.out.write_all(&head)?;
        payload.iter().try_for_each(|part| self.out.write_all(part))?;
        self.out.write_all(&self.previous_checksum)
    }
}
