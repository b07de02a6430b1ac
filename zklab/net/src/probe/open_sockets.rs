//! Lists the sockets that a process has open.
//!
//! From inside its user namespace, a supervisor may not inspect the processes outside it, such as
//! the test that started the lab. Its parent stays outside, and does that for it.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::links::programs::read_inodes;

/// Connection to the process that runs [`serve`].
static PARENT: OnceLock<Mutex<BufReader<UnixStream>>> = OnceLock::new();

/// Makes [`inodes`] ask the process at the other end of `stream`.
pub fn delegate_to(stream: UnixStream) {
    PARENT.get_or_init(|| Mutex::new(BufReader::new(stream)));
}

/// Returns the inode numbers of the process's sockets.
pub(crate) fn inodes(pid: u32) -> Vec<String> {
    ask_parent(pid).unwrap_or_else(|| read_inodes(pid))
}

fn ask_parent(pid: u32) -> Option<Vec<String>> {
    let mut parent = PARENT.get()?.lock().unwrap_or_else(PoisonError::into_inner);
    writeln!(parent.get_ref(), "{pid}").ok()?;
    let mut line = String::new();
    parent.read_line(&mut line).ok()?;
    Some(line.split_whitespace().map(str::to_owned).collect())
}

/// Responds to each line that holds a pid with a line of inode numbers, until the stream closes.
pub fn serve(mut stream: &UnixStream) -> io::Result<()> {
    for line in BufReader::new(stream).lines() {
        let pid = line?.parse().map_err(io::Error::other)?;
        writeln!(stream, "{}", read_inodes(pid).join(" "))?;
    }
    Ok(())
}
