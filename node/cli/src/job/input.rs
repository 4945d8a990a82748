//! The standard input of tasks: read from files or lines, and handed in as packs.

use crate::client::hand_in;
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

/// Lots for each node, so that none waits long for the last ones.
const LOTS_PER_NODE: usize = 16;

/// The inputs of one lot have about so many bytes at most, where there is a choice.
const PACK_BYTES: u64 = 32 << 20;

/// Where the input of tasks comes from.
pub enum Source {
    /// Each has a file.
    Files(Vec<PathBuf>),
    /// Each has a line.
    Lines(Vec<Vec<u8>>),
    /// So many have none.
    Nothing(u32),
}

/// Inputs that were handed in.
pub struct Packs {
    /// Tasks of one lot.
    pub lot: u32,
    /// The input of each lot.
    pub inputs: Vec<Pack>,
}

/// Looks at what was said on the command line.
pub fn read(files: &[PathBuf], lines: Option<&Path>, tasks: u32) -> Result<Source, Failure> {
    if files.iter().filter(|path| is_standard_input(path)).count() > 1 {
        return Err(Failure::new("--input names - more than once, and standard input can be read only once")
            .fix("leave one, or save it in a file and name that"));
    }
    if !files.is_empty() {
        let files = files.iter().map(|path| files_of(path)).collect::<Result<Vec<_>, _>>()?.concat();
        return Ok(Source::Files(files));
    }
    let Some(path) = lines else { return Ok(Source::Nothing(tasks)) };
    let text = if path == Path::new("-") {
        let mut text = Vec::new();
        std::io::stdin().lock().read_to_end(&mut text).map(|_| text)
    } else {
        fs::read(path)
    };
    let text = text.map_err(|e| unreadable(path, &e))?;
    let text = unmarked(text).map_err(|e| ManifestError { file: Some(path.to_owned()), ..e })?;
    let lines: Vec<Vec<u8>> = text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    if lines.is_empty() {
        return Err(Failure::new(format!("{} has no line, and each would be a task", path.display())));
    }
    Ok(Source::Lines(lines))
}

/// A text with a byte-order mark as UTF-8 without one. Other bytes stay: a task may take any.
fn unmarked(bytes: Vec<u8>) -> Result<Vec<u8>, ManifestError> {
    match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.to_vec()),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 0, 0xfe, 0xff, ..] => {
            manifest::decode(&bytes).map(String::into_bytes)
        }
        _ => Ok(bytes),
    }
}

/// A file is itself, and a folder the files in it, by name.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).map_err(|e| unreadable(path, &e))?;
    let mut entries: Vec<PathBuf> = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()
        .map_err(|e| unreadable(path, &e))?;
    entries.sort();
    remarks(&entries).iter().for_each(|remark| output::note(remark));
    let files: Vec<PathBuf> = entries.into_iter().filter(|path| path.is_file()).collect();
    if files.is_empty() {
        return Err(Failure::new(format!(
            "there is no file in {}, and each would be a task",
            path.display()
        )));
    }
    Ok(files)
}

/// What somebody may not expect of the entries of a folder.
fn remarks(entries: &[PathBuf]) -> Vec<String> {
    let named = |is_meant: fn(&Path) -> bool| {
        let mut found = entries.iter().filter(|path| is_meant(path));
        let first = found.next()?.display();
        Some(match found.count() {
            0 => first.to_string(),
            more => format!("{first} and {more} more"),
        })
    };
    let folders = named(Path::is_dir)
        .map(|which| format!("subfolders are left out ({which}): name them as inputs to take their files"));
    let hidden = named(is_hidden_file)
        .map(|which| format!("hidden files are tasks too ({which}): name the other files to leave them out"));
    folders.into_iter().chain(hidden).collect()
}

fn is_hidden_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) && path.is_file()
}

/// Whether an input is `-`, and no file has that name.
fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-") && !path.exists()
}

/// All of standard input, unless it is more than a task may get.
fn piped_in(input: impl Read) -> Result<Vec<u8>, Failure> {
    let (most, mut bytes) = (limit::COMPONENT_BYTES_MAX / 2, Vec::new());
    input.take(most + 1).read_to_end(&mut bytes).map_err(|e| unreadable(Path::new("-"), &e))?;
    if bytes.len() as u64 > most {
        let most = output::bytes(most);
        return Err(Failure::new(format!("standard input has more than the {most} that a task may get"))
            .fix("split it into files, and name those"));
    }
    Ok(bytes)
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot read the input {}: {error}", path.display()))
}

impl Source {
    /// How many tasks there are.
    pub fn tasks(&self) -> u32 {
        let count = match self {
            Self::Files(files) => files.len(),
            Self::Lines(lines) => lines.len(),
            Self::Nothing(tasks) => *tasks as usize,
        };
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// The size of each input; `piped` is what `-` stands for.
    fn sizes(&self, piped: &[u8]) -> Result<Vec<u64>, Failure> {
        match self {
            Self::Files(files) => {
                let size = |path: &PathBuf| {
                    if is_standard_input(path) {
                        return Ok(piped.len() as u64);
                    }
                    fs::metadata(path).map(|m| m.len()).map_err(|e| unreadable(path, &e))
                };
                files.iter().map(size).collect()
            }
            Self::Lines(lines) => Ok(lines.iter().map(|line| line.len() as u64).collect()),
            Self::Nothing(_) => Ok(Vec::new()),
        }
    }

    /// Hands the inputs in, a lot at a time: no more than that is in memory.
    pub async fn hand_in(self, client: &Client, nodes: usize) -> Result<Packs, Failure> {
        let is_piped =
            matches!(&self, Self::Files(files) if files.iter().any(|path| is_standard_input(path)));
        let piped = if is_piped { piped_in(std::io::stdin())? } else { Vec::new() };
        let tasks = self.tasks();
        let lots = (LOTS_PER_NODE * nodes.max(1)).min(LOTS_MAX as usize) as u32;
        let mut lot = tasks.div_ceil(lots).clamp(1, LOT_MAX);
        // Lots of large inputs have fewer tasks, as long as there are not too many lots.
        let sizes = self.sizes(&piped)?;
        let is_large =
            |lot: u32| sizes.chunks(lot as usize).any(|sizes| sizes.iter().sum::<u64>() > PACK_BYTES);
        while lot > 1 && is_large(lot) && tasks.div_ceil(lot / 2) <= LOTS_MAX {
            lot /= 2;
        }
        if let Some(size) = sizes.chunks(lot as usize).map(|sizes| sizes.iter().sum::<u64>()).max()
            && size > limit::COMPONENT_BYTES_MAX / 2
        {
            let (size, most) = (output::bytes(size), output::bytes(limit::COMPONENT_BYTES_MAX / 2));
            return Err(Failure::new(format!(
                "the inputs of {lot} tasks have {size}, and go together: at most {most}"
            ))
            .fix("make several jobs of them, or have the component read smaller pieces"));
        }
        if tasks.div_ceil(lot) > LOTS_MAX {
            let most = u64::from(LOT_MAX) * u64::from(LOTS_MAX);
            return Err(Failure::new(format!(
                "{tasks} tasks are more than the {most} that one job may have"
            ))
            .fix("make several jobs of them"));
        }
        let mut inputs = Vec::new();
        let size = lot as usize;
        match self {
            Self::Nothing(_) => {}
            Self::Lines(lines) => {
                for lines in lines.chunks(size) {
                    let tasks = lines.iter().map(|line| line.clone().into()).collect();
                    inputs.push(pack(client, Inputs { tasks }).await?);
                }
            }
            Self::Files(files) => {
                for files in files.chunks(size) {
                    let read = |path: &PathBuf| {
                        let bytes = if is_standard_input(path) { Ok(piped.clone()) } else { fs::read(path) };
                        bytes.map(Into::into).map_err(|e| unreadable(path, &e))
                    };
                    let tasks = files.iter().map(read).collect::<Result<_, _>>()?;
                    inputs.push(pack(client, Inputs { tasks }).await?);
                }
            }
        }
        Ok(Packs { lot, inputs })
    }
}

async fn pack(client: &Client, inputs: Inputs) -> Result<Pack, Failure> {
    let bytes = inputs.encode();
    let size = bytes.len() as u64;
    Ok(Pack { hash: hand_in(client, bytes.into()).await?, size })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks_of(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lines.txt");
        fs::write(&path, bytes).unwrap();
        match read(&[], Some(path.as_path()), 1) {
            Ok(Source::Lines(lines)) => Ok(lines),
            Ok(_) => panic!("these are no lines"),
            Err(failure) => Err(failure.to_string()),
        }
    }

    #[test]
    fn lines_with_a_byte_order_mark_are_read_as_text() {
        // One byte of U+010A in UTF-16 is that of a line end.
        let text = "\u{feff}Köln\n\u{10a}\n";
        let forms: [Vec<u8>; 5] = [
            text.as_bytes().to_vec(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ];
        for bytes in forms {
            assert_eq!(tasks_of(&bytes).unwrap(), ["Köln\n".as_bytes(), "\u{10a}\n".as_bytes()], "{bytes:?}");
        }
        let cut = tasks_of(b"\xff\xfea\0b").unwrap_err();
        assert!(cut.contains("lines.txt: this is UTF-16") && cut.contains("as UTF-8"), "{cut}");
        assert!(tasks_of(b"\xef\xbb\xbf").unwrap_err().contains("has no line"));
    }

    #[test]
    fn lines_without_a_mark_keep_every_byte() {
        let lines = [b"a\0\xfc\r\n".to_vec(), b"\xff\xfe\n".to_vec(), b"b\rc".to_vec()];
        assert_eq!(tasks_of(&lines.concat()).unwrap(), lines);
    }

    #[test]
    fn standard_input_is_the_input_of_one_task() {
        let piped = piped_in(b"a\nb\n".as_slice()).unwrap();
        assert_eq!(read(&["-".into()], None, 1).unwrap().sizes(&piped).unwrap(), [4]);
        let twice = read(&["-".into(), "-".into()], None, 1);
        assert!(twice.is_err_and(|failure| failure.message().contains("only once")));
    }

    #[test]
    fn subfolders_and_hidden_files_are_remarked_upon() {
        let folder = tempfile::tempdir().unwrap();
        let entries = [".a", ".b", "c", "sub"].map(|name| folder.path().join(name));
        for file in &entries[..3] {
            fs::write(file, "").unwrap();
        }
        fs::create_dir(&entries[3]).unwrap();
        assert_eq!(files_of(folder.path()).unwrap(), &entries[..3]);
        let said = remarks(&entries);
        assert!(said[0].starts_with("subfolders are left out") && said[0].contains("sub)"), "{said:?}");
        assert!(said[1].starts_with("hidden files") && said[1].contains(".a and 1 more)"), "{said:?}");
        assert!(remarks(&entries[2..3]).is_empty());
    }
}
