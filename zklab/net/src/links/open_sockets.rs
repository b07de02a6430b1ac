//! Lists the sockets that a process has open, and finds the process that holds a socket.
//!
//! From inside its user namespace, a supervisor may not inspect the processes outside it, such as
//! the test that started the lab. Its parent stays outside, and does that for it.

use std::collections::HashSet;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, OnceLock, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zklab_base::process_stat::{has_exited, processes, stat_of};

use super::programs::read_inodes;

/// Connection to the process that runs [`serve`].
static PARENT: OnceLock<Mutex<BufReader<UnixStream>>> = OnceLock::new();

/// Request to the process that runs [`serve`].
#[derive(Serialize, Deserialize)]
enum Query {
    InodesOf(u32),
    HolderOf(String),
}

/// Process that holds a socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SocketHolder {
    pub(super) pid: u32,
    /// Distinguishes the process from a later one with the same id.
    pub(super) start_ticks: u64,
    /// The file name of its program.
    pub(super) program: String,
    /// Whether it runs the same program file as the lab.
    pub(super) is_lab: bool,
}

impl SocketHolder {
    fn read(pid: u32) -> Option<Self> {
        let stat = stat_of(pid).filter(|stat| !has_exited(stat))?;

        // A runtime may rename its main thread, so the command line has the better name.
        let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let command_line = String::from_utf8_lossy(&command_line);
        let path = command_line.split(char::is_control).next();
        let program = path.and_then(|path| path.rsplit('/').next()?.split_whitespace().next());

        let file_of = |process: &str| {
            let metadata = fs::metadata(format!("/proc/{process}/exe")).ok()?;
            Some((metadata.dev(), metadata.ino()))
        };
        Some(Self {
            pid,
            start_ticks: stat.starttime,
            program: program.map_or(stat.comm, str::to_owned),
            is_lab: file_of(&pid.to_string()).is_some_and(|file| Some(file) == file_of("self")),
        })
    }
}

/// Search for the holders of sockets, which tries the earlier holders first.
#[derive(Debug, Default)]
struct HolderSearch {
    /// The earlier holders with their sockets when they were last read, the latest holder last.
    known: Vec<(u32, HashSet<String>)>,
}

impl HolderSearch {
    fn find(&mut self, inode: &str) -> Option<SocketHolder> {
        // One reading of a process serves all connections that it has opened in a burst.
        let earlier = self.known.iter().find(|(_, open)| open.contains(inode));
        if let Some(holder) = earlier.and_then(|(pid, _)| SocketHolder::read(*pid)) {
            return Some(holder);
        }

        let known = Vec::from_iter(self.known.iter().rev().map(|(pid, _)| *pid));
        let pid = self.read_until_found(known, inode).or_else(|| {
            let mut newest_first = Vec::from_iter(processes().map(|(pid, _)| pid));
            newest_first.sort_unstable_by(|left, right| right.cmp(left));
            self.read_until_found(newest_first, inode)
        })?;
        SocketHolder::read(pid)
    }

    fn read_until_found(&mut self, pids: Vec<u32>, inode: &str) -> Option<u32> {
        for pid in pids {
            let open = HashSet::from_iter(read_inodes(pid));
            let is_holder = open.contains(inode);
            if is_holder || open.is_empty() {
                self.known.retain(|(other, _)| *other != pid);
            }
            if is_holder {
                self.known.push((pid, open));
                return Some(pid);
            }
        }
        None
    }
}

/// Makes this module ask the process at the other end of `stream`.
pub fn delegate_to(stream: UnixStream) {
    PARENT.get_or_init(|| Mutex::new(BufReader::new(stream)));
}

/// Returns the inode numbers of the process's sockets.
pub(crate) fn inodes(pid: u32) -> Vec<String> {
    ask_parent(&Query::InodesOf(pid)).unwrap_or_else(|| read_inodes(pid))
}

/// Returns the process that holds the socket with this inode number, if the user may inspect it.
pub(super) fn holder_of(inode: &str) -> Option<SocketHolder> {
    let query = Query::HolderOf(inode.to_owned());
    ask_parent(&query).unwrap_or_else(|| HolderSearch::default().find(inode))
}

fn ask_parent<T: DeserializeOwned>(query: &Query) -> Option<T> {
    let mut parent = PARENT.get()?.lock().unwrap_or_else(PoisonError::into_inner);
    write_line(parent.get_ref(), query).ok()?;

    let mut line = String::new();
    parent.read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

fn write_line(mut stream: &UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// Responds to the queries of the process that has called [`delegate_to`], until the stream closes.
pub fn serve(stream: &UnixStream) -> io::Result<()> {
    let mut search = HolderSearch::default();
    for line in BufReader::new(stream).lines() {
        match serde_json::from_str(&line?)? {
            Query::InodesOf(pid) => write_line(stream, &read_inodes(pid))?,
            Query::HolderOf(inode) => write_line(stream, &search.find(&inode))?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use super::*;

    #[test]
    fn socket_of_an_exited_holder_is_found_in_the_process_that_shares_it() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let theirs = fs::File::from(OwnedFd::from(theirs));
        let inode = theirs.metadata().unwrap().ino().to_string();
        let mut cat = Command::new("/bin/cat");
        let mut child = cat.stdin(theirs.try_clone().unwrap()).spawn().unwrap();

        let mut search = HolderSearch::default();
        assert_eq!(
            search.read_until_found(vec![child.id()], &inode),
            Some(child.id())
        );
        drop(ours);
        child.wait().unwrap();
        assert!(
            search
                .find(&inode)
                .is_some_and(|holder| holder.pid != child.id())
        );
    }

    #[test]
    fn holder_is_named_after_its_program_and_forgotten_after_its_exit() {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        let theirs = fs::File::from(OwnedFd::from(theirs));
        let inode = theirs.metadata().unwrap().ino().to_string();
        let mut child = Command::new("/bin/cat")
            .stdin(theirs.try_clone().unwrap())
            .stdout(theirs)
            .spawn()
            .unwrap();
        ours.write_all(b"x").unwrap();
        ours.read_exact(&mut [0]).unwrap();

        let mut search = HolderSearch::default();
        let holder = search.find(&inode).unwrap();
        assert_eq!((holder.pid, holder.program.as_str()), (child.id(), "cat"));
        assert!(!holder.is_lab);
        assert!(SocketHolder::read(std::process::id()).unwrap().is_lab);

        drop(ours);
        child.wait().unwrap();
        assert_eq!(search.find("no inode"), None);
        assert!(search.known.is_empty());
    }
}
