//! Lists the processes in `/proc`, and reads the `stat` file of a process or thread.

use std::fmt::Display;
use std::fs;
use std::path::Path;

/// Numeric field of a `stat` file, with its number in proc_pid_stat(5). Times are in clock ticks.
#[derive(Clone, Copy, Debug)]
pub enum StatField {
    /// Id of the parent process.
    Parent = 4,
    /// Id of the process group.
    Group = 5,
    /// CPU time in user mode.
    UserTime = 14,
    /// CPU time in the kernel.
    SystemTime = 15,
    /// CPU time of reaped children in user mode.
    ChildrenUserTime = 16,
    /// CPU time of reaped children in the kernel.
    ChildrenSystemTime = 17,
    /// Number of threads.
    Threads = 20,
    /// Time from the host's boot to the start of the process.
    StartTime = 22,
    /// Virtual memory in bytes; 0 for a kernel thread.
    MemorySize = 23,
    /// End address of the program's code.
    CodeEnd = 27,
    /// Start address of the environment.
    EnvironmentStart = 50,
    /// End address of the environment.
    EnvironmentEnd = 51,
}

/// Contents of the `stat` file of a process or thread at one moment.
#[derive(Debug)]
pub struct ProcessStat {
    name: String,
    /// The fields from the third on.
    fields: String,
}

impl ProcessStat {
    /// Reads the file of a process. Returns `None` if the process no longer exists.
    pub fn of(pid: impl Display) -> Option<Self> {
        Self::in_dir(Path::new(&format!("/proc/{pid}")))
    }

    /// Reads the file in the directory of a process or thread.
    pub fn in_dir(dir: &Path) -> Option<Self> {
        Self::parse(&fs::read(dir.join("stat")).ok()?)
    }

    /// Parses the contents of a `stat` file.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        // The name may contain any byte, and the kernel may have cut it within a character.
        let text = String::from_utf8_lossy(bytes);
        let (name, fields) = text.split_once('(')?.1.rsplit_once(") ")?;
        Some(Self {
            name: name.to_owned(),
            fields: fields.to_owned(),
        })
    }

    /// Returns the name of the program or thread, of which Linux keeps 15 bytes.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns true if a signal has stopped the process.
    pub fn is_stopped(&self) -> bool {
        self.fields.starts_with('T')
    }

    /// Returns true if the thread, or the main thread of the process, has exited.
    pub fn is_zombie(&self) -> bool {
        self.fields.starts_with(['Z', 'X'])
    }

    /// Returns true if all threads have exited. Until then, the process keeps its ports and locks.
    pub fn has_exited(&self) -> bool {
        self.is_zombie() && self.field(StatField::Threads) <= Some(1)
    }

    /// Returns the value of a field, unless it is missing or negative.
    pub fn field(&self, field: StatField) -> Option<u64> {
        self.fields
            .split_whitespace()
            .nth(field as usize - 3)?
            .parse()
            .ok()
    }
}

/// Returns the id and the directory of each process. Returns none if `/proc` cannot be read.
pub fn processes() -> impl Iterator<Item = (u32, fs::DirEntry)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry)))
}

/// Reads one field of a process. Returns `None` if the process no longer exists.
pub fn stat_field(pid: impl Display, field: StatField) -> Option<u64> {
    ProcessStat::of(pid)?.field(field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_may_contain_any_byte() {
        for byte in 1..=u8::MAX {
            let stat =
                ProcessStat::parse(&[b"7 (a) Z (", &[byte][..], b") T 1 9\n"].concat()).unwrap();
            assert!(stat.is_stopped() && !stat.is_zombie() && stat.name().starts_with("a) Z ("));
            let fields = [StatField::Parent, StatField::Group, StatField::Threads];
            assert_eq!(
                fields.map(|field| stat.field(field)),
                [Some(1), Some(9), None]
            );
        }
    }

    #[test]
    fn reads_only_an_existing_process() {
        let parent = u64::from(std::os::unix::process::parent_id());
        assert_eq!(
            stat_field(std::process::id(), StatField::Parent),
            Some(parent)
        );
        assert_eq!(stat_field(u32::MAX, StatField::Parent), None);
    }
}
