//! The disk and the memory of a node's machine.

use super::restart_with;
use orbweave_api::finding::{Finding, Level};
use orbweave_input::words;
use orbweave_wasm::limit::DISK_LEFT_BYTES_MIN;
use std::io::{self, Write};
use std::path::Path;

pub use crate::disk::{Disk, read};

/// With less than this the store cannot grow by a single batch.
const FULL_BYTES: u64 = 4 << 20;

fn make_room(folder: &Path) -> String {
    format!("make room: du -xh {} | sort -h | tail", folder.display())
}

/// The disk with the state directory.
pub fn judge(folder: &Path, disk: Disk) -> Finding {
    let at = folder.display();
    let free = words::bytes(disk.free);
    if disk.read_only {
        let fix = "`dmesg | tail` says why; then: sudo mount -o remount,rw MOUNTPOINT";
        Finding::error("disk", format!("the disk with {at} is mounted read-only"), fix)
    } else if disk.files == 0 {
        Finding::error(
            "disk",
            format!("the disk with {at} takes no more files (no inodes)"),
            make_room(folder),
        )
    } else if disk.free < FULL_BYTES {
        Finding::error("disk", format!("the disk with {at} is full: {free} left"), make_room(folder))
    } else if disk.free < DISK_LEFT_BYTES_MIN {
        let least = words::bytes(DISK_LEFT_BYTES_MIN);
        let what = format!("the disk with {at} has {free} left: below {least} nothing large is taken");
        Finding::warning("disk", what, make_room(folder))
    } else {
        Finding::ok("disk", format!("the disk with {at} has {free} left"))
    }
}

/// The store takes no writes. Nothing is to be added where the disk itself says why.
pub fn store_takes_none(folder: &Path, why: &str, disk: Option<&Finding>) -> Option<Finding> {
    if disk.is_some_and(|disk| disk.level == Level::Error) {
        return None;
    }
    let what = format!("the store in {} takes no writes: {why}", folder.display());
    let fix = disk.and_then(|disk| disk.fix.as_deref());
    let fix = fix.unwrap_or("`dmesg | tail` says what the disk has; the node goes on once it can write");
    Some(Finding::error("disk", what, fix))
}

/// Writes a file and takes it away again, as the store would.
pub fn writable(folder: &Path) -> Option<Finding> {
    let written = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        file.write_all(&[0; 4096])?;
        file.as_file().sync_all()
    };
    let error = written().err()?;
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => format!("sudo chown -R \"$(id -un)\" {}", folder.display()),
        _ => make_room(folder),
    };
    Some(Finding::error("disk", format!("{} cannot be written to: {error}", folder.display()), fix))
}

/// Memory of the machine, and what the node offers of it to replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// All there is.
    pub total: u64,
    /// What programs may still have.
    pub available: u64,
}

/// What the kernel says (`/proc/meminfo`).
pub fn memory(meminfo: &str) -> Option<Memory> {
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1_024)
    };
    Some(Memory { total: bytes("MemTotal")?, available: bytes("MemAvailable")? })
}

/// A node that offers more than there is gets work on which the machine chokes.
pub fn judge_memory(memory: Memory, offered: u64) -> Finding {
    let Memory { total, available } = memory;
    let half = restart_with(&format!("--memory {}Mi", (total >> 21).max(1)));
    let (all, left) = (words::bytes(total), words::bytes(available));
    if offered > total {
        let offered = words::bytes(offered);
        Finding::warning(
            "memory",
            format!("the node offers {offered} of memory, and the machine has {all}"),
            half,
        )
    } else if available < total / 20 {
        Finding::warning("memory", format!("the machine has {left} of {all} memory left"), half)
    } else {
        Finding::ok("memory", format!("the machine has {left} of {all} memory left"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_judged_by_what_is_left() {
        let level = |free: u64, files: u64, read_only: bool| {
            let found = judge(Path::new("/s"), Disk { free, files, read_only });
            assert_eq!(found.is_wrong(), found.fix.is_some());
            found.level
        };
        assert_eq!(level(1 << 40, 9, false), Level::Ok);
        assert_eq!(level(DISK_LEFT_BYTES_MIN - 1, 9, false), Level::Warning);
        assert_eq!(level(0, 9, false), Level::Error);
        assert_eq!(level(1 << 40, 0, false), Level::Error);
        assert_eq!(level(1 << 40, 9, true), Level::Error);
        let folder = tempfile::tempdir().unwrap();
        assert!(read(folder.path()).unwrap().files > 0);
        assert_eq!(writable(folder.path()), None);
        assert_eq!(writable(&folder.path().join("gone")).unwrap().code, "disk");
    }

    #[test]
    fn why_the_store_takes_no_writes_is_told_with_what_mends_that() {
        let folder = Path::new("/s");
        let told = |disk: Disk| store_takes_none(folder, "an IO error", Some(&judge(folder, disk)));
        let whole = Disk { free: 1 << 40, files: 9, read_only: false };
        let broken = told(whole).unwrap();
        assert!(
            broken.what.ends_with("takes no writes: an IO error") && broken.fix.unwrap().contains("dmesg")
        );
        assert!(told(Disk { free: FULL_BYTES, ..whole }).unwrap().fix.unwrap().starts_with("make room"));
        assert_eq!(told(Disk { read_only: true, ..whole }), None);
    }

    #[test]
    fn memory_that_is_offered_must_be_there() {
        let read = memory("MemTotal:    8388608 kB\nMemFree: 1 kB\nMemAvailable:  4194304 kB\n").unwrap();
        assert_eq!(read, Memory { total: 8 << 30, available: 4 << 30 });
        assert_eq!(memory("nothing"), None);
        assert!(!judge_memory(read, 4 << 30).is_wrong());
        assert!(judge_memory(read, 9 << 30).fix.unwrap().ends_with("--memory 4096Mi"));
        assert!(judge_memory(Memory { available: 1, ..read }, 0).is_wrong());
    }
}
