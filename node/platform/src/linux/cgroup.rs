//! Reads the CPU and memory limits of Linux control groups, versions 1 and 2.

use crate::Memory;
use std::path::{Path, PathBuf};

/// The directories of a process's cgroups and of their visible ancestors, in all hierarchies. The lowest limit
/// among them applies.
pub(super) struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    /// Finds the directories from the contents of `/proc/PID/cgroup` and `/proc/PID/mountinfo`.
    pub(super) fn locate(memberships: &str, mounts: &str) -> Self {
        let mut dirs = Vec::new();
        for line in memberships.lines() {
            let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
            for (root, mount_point) in mounts.lines().filter_map(|mount| parse_mount(mount, controllers)) {
                // In a container, the mount's root is usually the container's own group.
                let Ok(relative) = Path::new(group).strip_prefix(root) else { continue };
                dirs.extend(relative.ancestors().map(|ancestor| Path::new(mount_point).join(ancestor)));
            }
        }
        Self(dirs)
    }

    /// Returns the lowest CPU quota in thousandths of a core, or `None` if there is none.
    pub(super) fn cpu_limit_milli(&self) -> Option<u32> {
        let quota = |dir: &PathBuf| {
            let version_1 = || {
                Some(
                    read_cgroup_file(dir, "cpu.cfs_quota_us")?
                        + " "
                        + &read_cgroup_file(dir, "cpu.cfs_period_us")?,
                )
            };
            let text = read_cgroup_file(dir, "cpu.max").or_else(version_1)?;
            // An unlimited quota is `max` or `-1`, and does not parse.
            let mut numbers = text.split_whitespace().map(|number| number.parse::<u64>().ok());
            let (quota, period) = (numbers.next()??, numbers.next()??);
            u32::try_from(quota.saturating_mul(1_000).checked_div(period)?.max(1)).ok()
        };
        self.0.iter().filter_map(quota).min()
    }

    /// Returns the limit and the available memory of each group that has a limit.
    pub(super) fn memory_limits(&self) -> impl Iterator<Item = Memory> {
        self.0.iter().filter_map(|dir| {
            let number = |name: &str| read_cgroup_file(dir, name)?.trim().parse::<u64>().ok();
            let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"];
            let total = limits.into_iter().filter_map(number).min()?;
            let used = number("memory.current").or_else(|| number("memory.usage_in_bytes")).unwrap_or(0);
            let used = used
                .saturating_sub(page_cache_bytes(&read_cgroup_file(dir, "memory.stat").unwrap_or_default()));
            Some(Memory { total, available: total.saturating_sub(used) })
        })
    }
}

/// Returns the root and the mount point in a line of `mountinfo`, if it mounts the hierarchy that has these
/// controllers. Version 2 has an empty list of controllers.
fn parse_mount<'a>(line: &'a str, controllers: &str) -> Option<(&'a str, &'a str)> {
    let (mount, file_system) = line.split_once(" - ")?;
    let [kind, _, options] = file_system.split(' ').collect::<Vec<_>>()[..] else { return None };
    let is_match = match kind {
        "cgroup2" => controllers.is_empty(),
        "cgroup" => controllers.split(',').all(|name| options.split(',').any(|option| option == name)),
        _ => false,
    };
    let mut fields = mount.split(' ').skip(3);
    is_match.then_some((fields.next()?, fields.next()?))
}

/// Returns the size of the cached files in `memory.stat`, which the kernel evicts when the group needs memory.
fn page_cache_bytes(stat: &str) -> u64 {
    let field =
        |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    // Version 1 includes child groups only in the fields that start with `total_`.
    let size = |name: &str| field(&format!("total_{name}")).or_else(|| field(name)).unwrap_or(0u64);
    size("active_file").saturating_add(size("inactive_file"))
}

fn read_cgroup_file(dir: &Path, name: &str) -> Option<String> {
    std::fs::read_to_string(dir.join(name)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the CPU limit and the lowest memory limit for `files` under the directory `$` of `mounts`.
    fn limits(memberships: &str, mounts: &str, files: &[(&str, &str)]) -> (Option<u32>, Option<Memory>) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        let groups = Cgroups::locate(memberships, &mounts.replace('$', dir.path().to_str().unwrap()));
        (groups.cpu_limit_milli(), groups.memory_limits().min_by_key(|memory| memory.total))
    }

    #[test]
    fn version_2_applies_the_limits_of_ancestors() {
        let mounts = "30 23 0:26 / $ rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
        let files = [
            ("pods/memory.max", "1000"),
            ("pods/memory.current", "700"),
            ("pods/memory.stat", "anon 400\ninactive_file 200\nactive_file 100"),
            ("pods/cpu.max", "50000 100000"),
            ("pods/one/memory.max", "max"),
            ("pods/one/cpu.max", "max 100000"),
            ("pods/other/memory.max", "5"),
        ];
        let expected = (Some(500), Some(Memory { total: 1_000, available: 600 }));
        assert_eq!(limits("0::/pods/one\n", mounts, &files), expected);
        assert_eq!(limits("0::/\n", mounts, &files), (None, None));
    }

    #[test]
    fn version_1_is_read_in_a_container_that_mounts_only_its_own_group() {
        let memberships = "4:memory:/docker/1f\n2:cpu,cpuacct:/docker/1f\n0::/\n";
        let mounts = "40 36 0:36 /docker/1f $/memory ro - cgroup cgroup rw,memory\n\
                      41 36 0:37 /docker/1f $/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                      42 36 0:38 / $/other rw - tmpfs tmpfs rw";
        let files = |quota| {
            [
                ("memory/memory.limit_in_bytes", "512"),
                ("memory/memory.usage_in_bytes", "112"),
                ("memory/memory.stat", "inactive_file 1\ntotal_inactive_file 12"),
                ("cpu/cpu.cfs_quota_us", quota),
                ("cpu/cpu.cfs_period_us", "100000"),
                ("other/memory.max", "1"),
            ]
        };
        let memory = Some(Memory { total: 512, available: 412 });
        assert_eq!(limits(memberships, mounts, &files("150000")), (Some(1_500), memory));
        assert_eq!(limits(memberships, mounts, &files("-1")), (None, memory));
    }
}
