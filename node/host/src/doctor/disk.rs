//! Checks the disk and memory of a node's machine.

use super::restart_command;
use orbweave_api::finding::{Finding, Level};
use orbweave_input::words;
use orbweave_wasm::limit::DISK_LEFT_BYTES_MIN;
use std::io::{self, Write};
use std::path::Path;

pub use crate::disk::{Disk, read};

/// Free disk space below which the disk counts as full, because the node's database cannot write a single
/// batch.
const DISK_FULL_THRESHOLD_BYTES: u64 = 4 << 20;

fn advice_to_free_disk_space(dir: &Path) -> String {
    format!("free up space: du -xh {} | sort -h | tail", dir.display())
}

/// Checks that the disk with the state directory is writable and has enough free space and inodes.
pub fn judge(dir: &Path, disk: Disk) -> Finding {
    let at = dir.display();
    let free = words::bytes(disk.free);
    if disk.read_only {
        let fix = "`dmesg | tail` shows why; then: sudo mount -o remount,rw MOUNTPOINT";
        Finding::error("disk", format!("the disk with {at} is mounted read-only"), fix)
    } else if disk.files == 0 {
        Finding::error(
            "disk",
            format!("the disk with {at} cannot hold more files (no inodes)"),
            advice_to_free_disk_space(dir),
        )
    } else if disk.free < DISK_FULL_THRESHOLD_BYTES {
        Finding::error(
            "disk",
            format!("the disk with {at} is full: {free} left"),
            advice_to_free_disk_space(dir),
        )
    } else if disk.free < DISK_LEFT_BYTES_MIN {
        let minimum = words::bytes(DISK_LEFT_BYTES_MIN);
        let what =
            format!("the disk with {at} has {free} left: below {minimum}, the node rejects large files");
        Finding::warning("disk", what, advice_to_free_disk_space(dir))
    } else {
        Finding::ok("disk", format!("the disk with {at} has {free} left"))
    }
}

/// Reports that the node's database cannot be written to. Returns `None` if the `disk` finding is an error,
/// which already explains the failure.
pub fn store_takes_none(dir: &Path, why: &str, disk: Option<&Finding>) -> Option<Finding> {
    if disk.is_some_and(|disk| disk.level == Level::Error) {
        return None;
    }
    let what = format!("cannot write to the store in {}: {why}", dir.display());
    let fix = disk.and_then(|disk| disk.fix.as_deref());
    let fix = fix.unwrap_or("`dmesg | tail` shows disk errors; the node resumes once it can write");
    Some(Finding::error("disk", what, fix))
}

/// Checks that the directory is writable by writing, syncing and removing a temporary file, as the node's
/// database would. Returns a finding if that fails.
pub fn writable(dir: &Path) -> Option<Finding> {
    let try_write = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.write_all(&[0; 4096])?;
        file.as_file().sync_all()
    };
    let error = try_write().err()?;
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => format!("sudo chown -R \"$(id -un)\" {}", dir.display()),
        _ => advice_to_free_disk_space(dir),
    };
    Some(Finding::error("disk", format!("{} cannot be written to: {error}", dir.display()), fix))
}

/// Reports that logs and events are kept only in memory.
pub(crate) fn unsaved_journal(dir: &Path, why: &str) -> Finding {
    Finding::warning(
        "journal",
        format!("logs and events cannot be saved, so a restart would lose the newest ones: {why}"),
        format!(
            "make {} a writable directory, or {}",
            dir.join("journal").display(),
            advice_to_free_disk_space(dir)
        ),
    )
}

pub use orbweave_platform::{Memory, parse_meminfo as memory};

/// Warns if less than 5 % of memory is available, or if the node offers more memory than the machine has and
/// would therefore accept work that overloads it.
pub fn judge_memory(memory: Memory, offered: u64) -> Finding {
    let Memory { total, available } = memory;
    let fix = restart_command(&format!("--memory {}Mi", (total >> 21).max(1)));
    let (total_text, available_text) = (words::bytes(total), words::bytes(available));
    if offered > total {
        let offered = words::bytes(offered);
        Finding::warning(
            "memory",
            format!(
                "the node offers {offered} of memory, but the machine or container has only {total_text}"
            ),
            fix,
        )
    } else if available < total / 20 {
        Finding::warning(
            "memory",
            format!("the machine has {available_text} of {total_text} memory left"),
            fix,
        )
    } else {
        Finding::ok("memory", format!("the machine has {available_text} of {total_text} memory left"))
    }
}

/// Reports that the address space allows fewer concurrent instances than the memory does. This is no warning,
/// because it is normal on kernels with 39 address bits.
pub(crate) fn address_space_finding(wanted: u32, possible: u32) -> Option<Finding> {
    let cause = "the address space (the kernel's, or `ulimit -v`) is short";
    let text = format!("{possible} calls can run concurrently instead of {wanted}, because {cause}");
    (possible < wanted).then(|| Finding::ok("address-space", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_severity_depends_on_free_space() {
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
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path()).unwrap().files > 0);
        assert_eq!(writable(dir.path()), None);
        assert_eq!(writable(&dir.path().join("gone")).unwrap().code, "disk");
    }

    #[test]
    fn store_write_failure_is_reported_with_cause_and_fix() {
        let dir = Path::new("/s");
        let finding_for = |disk: Disk| store_takes_none(dir, "an IO error", Some(&judge(dir, disk)));
        let healthy = Disk { free: 1 << 40, files: 9, read_only: false };
        let broken = finding_for(healthy).unwrap();
        assert!(broken.what.ends_with("store in /s: an IO error") && broken.fix.unwrap().contains("dmesg"));
        assert!(
            finding_for(Disk { free: DISK_FULL_THRESHOLD_BYTES, ..healthy })
                .unwrap()
                .fix
                .unwrap()
                .starts_with("free up space")
        );
        assert_eq!(finding_for(Disk { read_only: true, ..healthy }), None);
    }

    #[test]
    fn offered_memory_must_not_exceed_total_memory() {
        let read = memory("MemTotal:    8388608 kB\nMemFree: 1 kB\nMemAvailable:  4194304 kB\n").unwrap();
        assert_eq!(read, Memory { total: 8 << 30, available: 4 << 30 });
        assert_eq!(memory("nothing"), None);
        assert!(!judge_memory(read, 4 << 30).is_wrong());
        assert!(judge_memory(read, 9 << 30).fix.unwrap().ends_with("--memory 4096Mi"));
        assert!(judge_memory(Memory { available: 1, ..read }, 0).is_wrong());
    }
}
