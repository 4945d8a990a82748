//! Collects the files that a task wrote to its output directory.

use orbweave_core::job::pack::files::{PATH_BYTES_MAX, encode_header};
use orbweave_input::words;
use orbweave_wasm::TaskFiles;
use std::io::{self, Read, Write};

/// Maximum number of characters of a path in a message.
const PATH_CHARS_SHOWN_MAX: usize = 200;

/// The files that a task returns. They stay on disk until this value is dropped.
pub struct ReturnedFiles {
    task_files: TaskFiles,
    dir: String,
    files: Vec<ReturnedFile>,
}

struct ReturnedFile {
    path: String,
    archive_header: Vec<u8>,
    size: u64,
}

impl ReturnedFiles {
    /// Lists the files below the guest path `dir`. The inner error is a reason for the task to fail, and the
    /// outer one a problem of this node. Blocks.
    pub fn collect(task_files: TaskFiles, dir: &str, bytes_max: u64) -> io::Result<Result<Self, String>> {
        let (mut files, mut total_bytes) = (Vec::new(), 0_u64);
        for path in task_files.list(dir, PATH_BYTES_MAX)? {
            let reject = |why: &str| {
                let shown: String = path.chars().take(PATH_CHARS_SHOWN_MAX).collect();
                Ok(Err(format!("cannot return {shown:?} from {dir}: {why}")))
            };
            let size = match task_files.open(dir, &path) {
                Ok(file) => file.metadata()?.len(),
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    return reject("it is a symbolic link; write a copy of the file instead");
                }
                Err(error) => return Err(error),
            };
            let Some(archive_header) = encode_header(&path, size) else {
                return reject(&format!(
                    "use a path of at most {PATH_BYTES_MAX} bytes, without control characters or backslashes"
                ));
            };
            total_bytes = total_bytes.saturating_add(size);
            files.push(ReturnedFile { path, archive_header, size });
        }
        if total_bytes > bytes_max {
            return Ok(Err(format!(
                "the task wrote more than {} to {dir}: raise the limit with --max-output SIZE, or write less",
                words::bytes(bytes_max)
            )));
        }
        Ok(Ok(Self { task_files, dir: dir.to_owned(), files }))
    }

    /// Returns the size of the archive in bytes.
    pub fn archive_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.archive_header.len() as u64 + file.size).sum()
    }

    /// Writes exactly [`Self::archive_bytes`] bytes. Blocks.
    pub fn write_archive(&self, to: &mut impl Write) -> io::Result<()> {
        for file in &self.files {
            to.write_all(&file.archive_header)?;
            let mut content = self.task_files.open(&self.dir, &file.path)?.take(file.size);
            if io::copy(&mut content, to)? != file.size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}
