//! Compares the fallbacks for other systems with the calls of Linux.

use crate::{linux, macos, portable};
use rustix::fd::AsFd;
use rustix::fs::OFlags;
use std::fs::{self, File};
use std::os::unix::fs::symlink;

#[test]
fn paths_cannot_leave_their_directory_or_follow_links() {
    let temp = tempfile::tempdir().unwrap();
    let (root, outside) = (temp.path().join("root"), temp.path().join("outside"));
    fs::create_dir_all(root.join("a/b")).unwrap();
    fs::write(root.join("a/b/file"), "inside").unwrap();
    fs::write(&outside, "outside").unwrap();
    symlink(&outside, root.join("a/file-link")).unwrap();
    symlink("a", root.join("dir-link")).unwrap();
    let dir = File::open(&root).unwrap();
    for open in [linux::open_beneath, macos::open_beneath] {
        let open = |path| open(dir.as_fd(), path, OFlags::RDONLY).map(File::from);
        assert_eq!(std::io::read_to_string(open("a/b/file").unwrap()).unwrap(), "inside");
        assert!(open(".").unwrap().metadata().unwrap().is_dir());
        assert_eq!(open("a/missing/file").unwrap_err(), crate::Errno::NOENT);
        for path in
            ["../outside", "a/../../outside", outside.to_str().unwrap(), "a/file-link", "dir-link/b/file"]
        {
            assert!(open(path).is_err(), "{path}");
        }
    }
}

#[test]
fn concurrent_appends_are_all_kept() {
    for append in [linux::append, macos::append] {
        let file = tempfile::tempfile().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..2_000).for_each(|_| append(&file, b"abc").unwrap()));
            }
        });
        assert_eq!(file.metadata().unwrap().len(), 4 * 2_000 * 3);
    }
}

#[test]
fn cpu_time_grows_while_a_process_computes() {
    for read in [linux::process_cpu_ticks, portable::process_cpu_ticks] {
        let pid = std::process::id();
        let before = read(pid).unwrap();
        assert!((0..1_000_000).any(|_| read(pid).unwrap() > before));
        assert_eq!(read(i32::MAX.cast_unsigned()), None);
    }
}

#[test]
fn fallbacks_describe_the_same_machine() {
    assert_eq!(portable::host_name(), linux::host_name());
    let machine = crate::parse_meminfo(&fs::read_to_string("/proc/meminfo").unwrap()).unwrap();
    assert_eq!(portable::effective_memory().unwrap().total, machine.total);
    let (fallback, resident) = (portable::resident_bytes(), linux::resident_bytes());
    assert!((resident / 4..resident * 4).contains(&fallback), "{fallback} and {resident}");
    assert_eq!(portable::own_program(), fs::read_link(linux::own_program()).unwrap());
}
