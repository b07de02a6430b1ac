//! Determines the process's memory limit from physical memory, cgroups and resource limits, and
//! measures what each of them counts.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};

/// Limit in bytes that is assumed if none can be determined.
const FALLBACK_BYTES: u64 = 4 << 30;
/// Stack size in bytes of a main thread.
const MAIN_STACK_BYTES: usize = 8 << 20;
/// Stack size in bytes that Rust gives to other threads.
const THREAD_STACK_BYTES: usize = 2 << 20;

/// Returns the maximum number of bytes that this process may use.
pub(crate) fn process_limit() -> u64 {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limit_files(&groups, Path::new("/sys/fs/cgroup"));
    let limits = limits.iter().filter_map(|file| read_limit(file));
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    parse_mem_total(&meminfo)
        .into_iter()
        .chain(resource_limit())
        .chain(limits)
        .min()
        .unwrap_or(FALLBACK_BYTES)
}

/// Memory that the process uses, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemoryUse {
    /// Resident memory without file-backed pages, which is what a cgroup or the host must hold.
    pub(super) resident: u64,
    /// Writable private mappings, resident or not, which is what `ulimit -d` counts.
    pub(super) data: u64,
    /// All mappings, which is what `ulimit -v` counts.
    mapped: u64,
}

impl MemoryUse {
    /// Returns `None` if the process is out of file descriptors for a moment.
    pub(super) fn measure() -> Option<Self> {
        let page = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
        let statm = fs::read_to_string("/proc/self/statm").ok()?;
        Self::parse(&statm, page.map_or(4096, i64::unsigned_abs))
    }

    fn parse(statm: &str, page_bytes: u64) -> Option<Self> {
        let pages = statm
            .split(' ')
            .map_while(|field| field.parse::<u64>().ok());
        let bytes = Vec::from_iter(pages.map(|pages| pages * page_bytes));
        let [mapped, resident, shared, _, _, data, ..] = bytes[..] else {
            return None;
        };
        Some(Self {
            resident: resident.saturating_sub(shared),
            data,
            mapped,
        })
    }

    /// Returns the value of [`Self::data`] at which an allocation fails, if a resource limit is set.
    pub(super) fn data_limit(self) -> Option<u64> {
        let other_mappings = self.mapped.saturating_sub(self.data);
        let of_all = soft_limit(Resource::RLIMIT_AS).map(|all| all.saturating_sub(other_mappings));
        of_all
            .into_iter()
            .chain(soft_limit(Resource::RLIMIT_DATA))
            .min()
    }
}

/// Returns the part of the process's `limit` that the heap can use. Unlike a cgroup, `ulimit -d` and
/// `ulimit -v` count the whole stack of each thread, although little of it is ever resident.
pub(super) fn heap_limit(limit: u64, usage: MemoryUse) -> u64 {
    usage.data_limit().map_or(limit, |bytes| {
        let threads = fs::read_dir("/proc/self/task").map_or(0, Iterator::count);
        let stacks = MAIN_STACK_BYTES + threads * THREAD_STACK_BYTES;
        bytes.saturating_sub(stacks as u64).min(limit)
    })
}

/// Returns the lower of `ulimit -d` and `ulimit -v` in bytes, if either is set.
pub(super) fn resource_limit() -> Option<u64> {
    let limits = [Resource::RLIMIT_AS, Resource::RLIMIT_DATA];
    limits.into_iter().filter_map(soft_limit).min()
}

fn soft_limit(resource: Resource) -> Option<u64> {
    let (soft, _) = getrlimit(resource).ok()?;
    (soft != RLIM_INFINITY).then_some(soft)
}

/// Returns the limit and the anonymous memory, in bytes, of the cgroup of this process that has
/// the least memory to spare.
pub(super) fn tightest_cgroup() -> Option<(u64, u64)> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let read = |file: &PathBuf| {
        let limit = read_limit(file)?;
        let stat = fs::read_to_string(file.with_file_name("memory.stat")).ok()?;
        let used = stat.lines().filter_map(|line| {
            let (name, bytes) = line.split_once(' ')?;
            let is_counted = ["anon", "sock", "total_rss"].contains(&name);
            bytes.parse::<u64>().ok().filter(|_| is_counted)
        });
        Some((limit, used.sum::<u64>()))
    };
    let files = limit_files(&groups, Path::new("/sys/fs/cgroup"));
    let groups = files.iter().filter_map(read);
    groups.min_by_key(|(limit, used)| limit.saturating_sub(*used))
}

/// Returns the limit in bytes in a cgroup's `file`, or a lower one that it inherits. A container does
/// not see the ancestors of its cgroup, but version 1 reports their limit.
fn read_limit(file: &Path) -> Option<u64> {
    let own: u64 = fs::read_to_string(file).ok()?.trim().parse().ok()?;
    let stat = fs::read_to_string(file.with_file_name("memory.stat")).unwrap_or_default();
    let mut lines = stat.lines();
    let inherited =
        lines.find_map(|it| it.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
    Some(inherited.map_or(own, |bytes| own.min(bytes)))
}

/// Parses `MemTotal` from the text of `/proc/meminfo`, and returns it in bytes.
fn parse_mem_total(text: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// Returns the memory limit files of the cgroups in `groups` (the text of `/proc/PID/cgroup`) and
/// of all their ancestors. In a container the path is often the host's, and only the root's file
/// exists.
fn limit_files(groups: &str, root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };

        // The line of cgroup v2 lists no controllers.
        let (root, names): (_, &[&str]) = if controllers.is_empty() {
            // Above `memory.high`, the kernel stalls the process for seconds at a time.
            (root.to_owned(), &["memory.max", "memory.high"])
        } else if controllers
            .split(',')
            .any(|controller| controller == "memory")
        {
            (root.join("memory"), &["memory.limit_in_bytes"])
        } else {
            continue;
        };

        files.extend(names.iter().map(|name| root.join(name)));
        let mut group = root;
        for part in path
            .split('/')
            .filter(|part| !part.is_empty() && *part != "..")
        {
            group.push(part);
            files.extend(names.iter().map(|name| group.join(name)));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mem_total_in_kib() {
        let text = "MemTotal:       24682500 kB\nMemFree:          524288 kB\n";
        assert_eq!(parse_mem_total(text), Some(24_682_500 * 1024));
        assert_eq!(parse_mem_total("MemFree: 1 kB\n"), None);
    }

    #[test]
    fn file_backed_pages_are_not_counted_as_resident() {
        let usage = MemoryUse::parse("1000 300 100 9 0 80 0\n", 2).unwrap();
        assert_eq!([usage.resident, usage.data, usage.mapped], [400, 160, 2000]);
        assert_eq!(MemoryUse::parse("", 2), None);
    }

    #[test]
    fn a_cgroup_inherits_the_lower_limit_of_a_hidden_ancestor() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("memory.limit_in_bytes");
        fs::write(&file, "9000\n").unwrap();
        assert_eq!(read_limit(&file), Some(9000));
        let stat = "rss 1\nhierarchical_memory_limit 500\n";
        fs::write(dir.path().join("memory.stat"), stat).unwrap();
        assert_eq!(read_limit(&file), Some(500));
    }

    #[test]
    fn thread_stacks_count_against_a_resource_limit_only() {
        // The other tests share this process, so the new limit is beyond their reach.
        let (soft, hard) = getrlimit(Resource::RLIMIT_DATA).unwrap();
        nix::sys::resource::setrlimit(Resource::RLIMIT_DATA, soft.min(1 << 46), hard).unwrap();
        let limit = resource_limit().unwrap();
        let usage = MemoryUse::measure().unwrap();
        let stacks = limit - heap_limit(limit, usage);
        assert!(stacks >= (MAIN_STACK_BYTES + THREAD_STACK_BYTES) as u64);
        assert_eq!(heap_limit(1 << 20, usage), 1 << 20);
    }

    #[test]
    fn lists_limit_files_of_all_ancestor_cgroups() {
        let files = |groups: &str| -> Vec<String> {
            let files = limit_files(groups, Path::new("/g"));
            files
                .iter()
                .map(|file| file.display().to_string())
                .collect()
        };
        assert_eq!(
            files("0::/system.slice/zkd.service\n"),
            [
                "/g/memory.max",
                "/g/memory.high",
                "/g/system.slice/memory.max",
                "/g/system.slice/memory.high",
                "/g/system.slice/zkd.service/memory.max",
                "/g/system.slice/zkd.service/memory.high"
            ]
        );
        assert_eq!(
            files("5:cpu,memory:/docker/ab\n4:pids:/docker/ab\nnonsense\n"),
            [
                "/g/memory/memory.limit_in_bytes",
                "/g/memory/docker/memory.limit_in_bytes",
                "/g/memory/docker/ab/memory.limit_in_bytes"
            ]
        );
    }
}
