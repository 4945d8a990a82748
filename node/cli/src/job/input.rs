//! Reads the standard input of a job's tasks from files or lines, and uploads it as one blob (a pack) per
//! batch of tasks.

use crate::client::upload_blob;
use crate::output;
use orbweave_api::Client;
use orbweave_core::job::pack::Inputs;
use orbweave_core::job::ticket::{LOT_MAX, LOTS_MAX, Pack};
use orbweave_failure::Failure;
use orbweave_input::manifest::{self, ManifestError};
use orbweave_model::limit;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Target number of batches per node, so that no node idles for long while the last batches finish.
const TARGET_BATCHES_PER_NODE: usize = 16;

/// Preferred maximum total size of the inputs of one batch, in bytes. Batches with larger inputs are split if
/// possible.
const BATCH_INPUT_BYTES_TARGET: u64 = 32 << 20;

/// The source of the tasks' input.
pub enum Source {
    /// The job runs one task per file, with the file as its standard input.
    Files(Vec<PathBuf>),
    /// The job runs one task per line, with the line as its standard input.
    Lines(Vec<Vec<u8>>),
    /// The job runs this many tasks, none of which has input.
    Nothing(u32),
}

/// The uploaded inputs of a job.
pub struct UploadedInputs {
    /// Number of tasks per batch.
    pub batch_size: u32,
    /// The hash and size of the blob that holds each batch's inputs, in batch order.
    pub batch_inputs: Vec<Pack>,
}

/// Determines the input source from `--input`, `--lines` and `--tasks`.
pub fn read(files: &[PathBuf], lines: Option<&Path>, tasks: u32) -> Result<Source, Failure> {
    if files.iter().filter(|path| is_standard_input(path)).count() > 1 {
        return Err(Failure::new(
            "--input specifies '-' more than once, but standard input can be read only once",
        )
        .fix("specify '-' only once, or save the input to a file and name that file"));
    }
    if !files.is_empty() {
        let files = files.iter().map(|path| expand_input_path(path)).collect::<Result<Vec<_>, _>>()?.concat();
        return Ok(Source::Files(files));
    }
    let Some(path) = lines else { return Ok(Source::Nothing(tasks)) };
    let text = if path == Path::new("-") {
        let mut text = Vec::new();
        std::io::stdin().lock().read_to_end(&mut text).map(|_| text)
    } else {
        fs::read(path)
    };
    let text = text.map_err(|e| input_read_error(path, &e))?;
    let text = to_utf8_if_bom(text).map_err(|e| ManifestError { file: Some(path.to_owned()), ..e })?;
    let (lines, notes) = split_lines(text);
    let name = if path == Path::new("-") { Path::new("standard input") } else { path };
    notes.iter().for_each(|note| output::note(&format!("{}: {note}", name.display())));
    if lines.is_empty() {
        return Err(Failure::new(format!("{} has no lines, so there are no tasks", path.display())));
    }
    Ok(Source::Lines(lines))
}

/// Splits text into lines, which keep their endings. Also returns notes about lines that may surprise the user.
///
/// A line's index is its task's number, so blank lines are kept, and CR ends lines only in text without any LF.
fn split_lines(mut text: Vec<u8>) -> (Vec<Vec<u8>>, Vec<String>) {
    let mut notes = Vec::new();
    let has_lone_cr = text.windows(2).any(|pair| pair[0] == b'\r' && pair[1] != b'\n');
    if has_lone_cr && text.contains(&b'\n') {
        notes.push(
            "line ends are mixed: only LF ends a line, and each CR stays in its task's input".to_owned(),
        );
    } else if has_lone_cr {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        notes.push("the line ends are carriage returns (CR); tasks read them as line feeds (LF)".to_owned());
    }
    let lines: Vec<Vec<u8>> = text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    let mut blank = lines.iter().enumerate().filter(|(_, line)| line.trim_ascii().is_empty());
    if let Some((first, _)) = blank.next() {
        let more = match blank.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        notes.push(format!(
            "blank lines also become tasks (line {}{more}): remove them to skip them",
            first + 1
        ));
    }
    (lines, notes)
}

/// Converts text that starts with a byte-order mark to UTF-8 without the mark. Other input is unchanged,
/// because a task may accept arbitrary bytes.
fn to_utf8_if_bom(bytes: Vec<u8>) -> Result<Vec<u8>, ManifestError> {
    match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.to_vec()),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 0, 0xfe, 0xff, ..] => {
            manifest::decode(&bytes).map(String::into_bytes)
        }
        _ => Ok(bytes),
    }
}

/// Expands a directory to the files in it, sorted by name. Returns any other path as it is.
fn expand_input_path(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).map_err(|e| input_read_error(path, &e))?;
    let mut entries: Vec<PathBuf> = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()
        .map_err(|e| input_read_error(path, &e))?;
    entries.sort();
    input_directory_warnings(&entries).iter().for_each(|note| output::note(note));
    let files: Vec<PathBuf> = entries.into_iter().filter(|path| path.is_file()).collect();
    if files.is_empty() {
        return Err(Failure::new(format!("{} contains no files, so there are no tasks", path.display())));
    }
    Ok(files)
}

/// Returns notes about directory entries whose treatment may surprise the user: subdirectories and hidden
/// files.
fn input_directory_warnings(entries: &[PathBuf]) -> Vec<String> {
    let named = |predicate: fn(&Path) -> bool| {
        let mut found = entries.iter().filter(|path| predicate(path));
        let first = found.next()?.display();
        Some(match found.count() {
            0 => first.to_string(),
            more => format!("{first} and {more} more"),
        })
    };
    let subdirs = named(Path::is_dir).map(|which| {
        format!("subdirectories are skipped ({which}): name them as inputs to include their files")
    });
    let hidden = named(is_hidden_file).map(|which| {
        format!("hidden files also become tasks ({which}): name the other files individually to exclude them")
    });
    subdirs.into_iter().chain(hidden).collect()
}

fn is_hidden_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) && path.is_file()
}

/// Returns whether an input is `-` and no file has that name.
fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-") && !path.exists()
}

/// Reads all of standard input. Fails if it exceeds a task's input limit.
fn read_piped_input(input: impl Read) -> Result<Vec<u8>, Failure> {
    let (max, mut bytes) = (limit::COMPONENT_BYTES_MAX / 2, Vec::new());
    input.take(max + 1).read_to_end(&mut bytes).map_err(|e| input_read_error(Path::new("-"), &e))?;
    if bytes.len() as u64 > max {
        let max = output::bytes(max);
        return Err(Failure::new(format!("standard input exceeds the limit of {max} per task"))
            .fix("split the input into files, and pass those files as inputs"));
    }
    Ok(bytes)
}

fn input_read_error(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot read the input {}: {error}", path.display()))
}

impl Source {
    /// Returns the number of tasks.
    pub fn task_count(&self) -> u32 {
        let count = match self {
            Self::Files(files) => files.len(),
            Self::Lines(lines) => lines.len(),
            Self::Nothing(tasks) => *tasks as usize,
        };
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns the size of each input. `piped` is the content of the input `-`.
    fn input_sizes(&self, piped: &[u8]) -> Result<Vec<u64>, Failure> {
        match self {
            Self::Files(files) => {
                let size = |path: &PathBuf| {
                    if is_standard_input(path) {
                        return Ok(piped.len() as u64);
                    }
                    fs::metadata(path).map(|m| m.len()).map_err(|e| input_read_error(path, &e))
                };
                files.iter().map(size).collect()
            }
            Self::Lines(lines) => Ok(lines.iter().map(|line| line.len() as u64).collect()),
            Self::Nothing(_) => Ok(Vec::new()),
        }
    }

    /// Uploads the inputs one batch at a time, so that only one batch is in memory.
    pub async fn upload(self, client: &Client, nodes: usize) -> Result<UploadedInputs, Failure> {
        let is_piped =
            matches!(&self, Self::Files(files) if files.iter().any(|path| is_standard_input(path)));
        let piped = if is_piped { read_piped_input(std::io::stdin())? } else { Vec::new() };
        let tasks = self.task_count();
        let batch_count = (TARGET_BATCHES_PER_NODE * nodes.max(1)).min(LOTS_MAX as usize) as u32;
        let mut batch_size = tasks.div_ceil(batch_count).clamp(1, LOT_MAX);
        // Use smaller batches for large inputs, as long as the number of batches stays within its limit.
        let sizes = self.input_sizes(&piped)?;
        let is_large = |batch_size: u32| {
            sizes
                .chunks(batch_size as usize)
                .any(|sizes| sizes.iter().sum::<u64>() > BATCH_INPUT_BYTES_TARGET)
        };
        while batch_size > 1 && is_large(batch_size) && tasks.div_ceil(batch_size / 2) <= LOTS_MAX {
            batch_size /= 2;
        }
        if let Some(size) = sizes.chunks(batch_size as usize).map(|sizes| sizes.iter().sum::<u64>()).max()
            && size > limit::COMPONENT_BYTES_MAX / 2
        {
            let (size, max) = (output::bytes(size), output::bytes(limit::COMPONENT_BYTES_MAX / 2));
            return Err(Failure::new(format!(
                "the inputs of a batch of {batch_size} tasks total {size}, which exceeds the limit of {max}"
            ))
            .fix("split the inputs into several jobs, or use smaller inputs"));
        }
        if tasks.div_ceil(batch_size) > LOTS_MAX {
            let max = u64::from(LOT_MAX) * u64::from(LOTS_MAX);
            return Err(Failure::new(format!("{tasks} tasks exceed the limit of {max} per job"))
                .fix("split the tasks into several jobs"));
        }
        let mut inputs = Vec::new();
        let size = batch_size as usize;
        match self {
            Self::Nothing(_) => {}
            Self::Lines(lines) => {
                for lines in lines.chunks(size) {
                    let tasks = lines.iter().map(|line| line.clone().into()).collect();
                    inputs.push(upload_batch_inputs(client, Inputs { tasks }).await?);
                }
            }
            Self::Files(files) => {
                for files in files.chunks(size) {
                    let read = |path: &PathBuf| {
                        let bytes = if is_standard_input(path) { Ok(piped.clone()) } else { fs::read(path) };
                        bytes.map(Into::into).map_err(|e| input_read_error(path, &e))
                    };
                    let tasks = files.iter().map(read).collect::<Result<_, _>>()?;
                    inputs.push(upload_batch_inputs(client, Inputs { tasks }).await?);
                }
            }
        }
        Ok(UploadedInputs { batch_size, batch_inputs: inputs })
    }
}

async fn upload_batch_inputs(client: &Client, inputs: Inputs) -> Result<Pack, Failure> {
    let bytes = inputs.encode();
    let size = bytes.len() as u64;
    Ok(Pack { hash: upload_blob(client, bytes.into()).await?, size })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_lines(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lines.txt");
        fs::write(&path, bytes).unwrap();
        match read(&[], Some(path.as_path()), 1) {
            Ok(Source::Lines(lines)) => Ok(lines),
            Ok(_) => panic!("expected lines"),
            Err(failure) => Err(failure.to_string()),
        }
    }

    #[test]
    fn lines_with_a_byte_order_mark_are_read_as_text() {
        // In UTF-16, one byte of U+010A equals a line feed.
        let text = "\u{feff}Köln\n\u{10a}\n";
        let forms: [Vec<u8>; 5] = [
            text.as_bytes().to_vec(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ];
        for bytes in forms {
            assert_eq!(
                read_lines(&bytes).unwrap(),
                ["Köln\n".as_bytes(), "\u{10a}\n".as_bytes()],
                "{bytes:?}"
            );
        }
        let cut = read_lines(b"\xff\xfea\0b").unwrap_err();
        assert!(cut.contains("lines.txt: the file starts as UTF-16") && cut.contains("as UTF-8"), "{cut}");
        assert!(read_lines(b"\xef\xbb\xbf").unwrap_err().contains("has no lines"));
    }

    #[test]
    fn lines_without_a_mark_keep_every_byte() {
        let lines = [b"a\0\xfc\r\n".to_vec(), b"\xff\xfe\n".to_vec(), b"b\rc".to_vec()];
        assert_eq!(read_lines(&lines.concat()).unwrap(), lines);
    }

    #[test]
    fn carriage_returns_end_lines_only_without_line_feeds_and_blank_lines_are_reported() {
        let cases: [(&str, &[&str], &str); 5] = [
            ("a\rb\r", &["a\n", "b\n"], "carriage returns"),
            ("a\rb\nc", &["a\rb\n", "c"], "mixed"),
            ("a\r\n\r\n \nb", &["a\r\n", "\r\n", " \n", "b"], "(line 2 and 1 more)"),
            ("a\r\nb\r\n", &["a\r\n", "b\r\n"], ""),
            ("a\r", &["a\r"], ""),
        ];
        for (text, expected, note) in cases {
            let (lines, notes) = split_lines(text.into());
            assert_eq!(lines, expected.iter().map(|line| line.as_bytes()).collect::<Vec<_>>());
            assert!(notes.concat().contains(note) && notes.is_empty() == note.is_empty(), "{notes:?}");
        }
    }

    #[test]
    fn standard_input_is_the_input_of_one_task() {
        let piped = read_piped_input(b"a\nb\n".as_slice()).unwrap();
        assert_eq!(read(&["-".into()], None, 1).unwrap().input_sizes(&piped).unwrap(), [4]);
        let twice = read(&["-".into(), "-".into()], None, 1);
        assert!(twice.is_err_and(|failure| failure.message().contains("only once")));
    }

    #[test]
    fn subdirectories_and_hidden_files_produce_notes() {
        let dir = tempfile::tempdir().unwrap();
        let entries = [".a", ".b", "c", "sub"].map(|name| dir.path().join(name));
        for file in &entries[..3] {
            fs::write(file, "").unwrap();
        }
        fs::create_dir(&entries[3]).unwrap();
        assert_eq!(expand_input_path(dir.path()).unwrap(), &entries[..3]);
        let notes = input_directory_warnings(&entries);
        assert!(notes[0].starts_with("subdirectories are skipped") && notes[0].contains("sub)"), "{notes:?}");
        assert!(notes[1].starts_with("hidden files") && notes[1].contains(".a and 1 more)"), "{notes:?}");
        assert!(input_directory_warnings(&entries[2..3]).is_empty());
    }
}
