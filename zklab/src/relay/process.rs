//! Finds the process behind a client connection, among those that the lab started.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::record::SessionKey;
use super::{OTHER_CLIENTS, Relay, lock};

/// Fields of `/proc/PID/stat`, numbered as in proc_pid_stat(5).
const PARENT_FIELD: usize = 4;
const GROUP_FIELD: usize = 5;
const START_TIME_FIELD: usize = 22;

/// Processes that were stopped with SIGSTOP. Dropping the value resumes them.
#[derive(Debug)]
pub(super) struct StoppedProcesses(Vec<u32>);

impl Drop for StoppedProcesses {
    fn drop(&mut self) {
        for pid in &self.0 {
            // Ignore the error: the process may have been killed.
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGCONT);
        }
    }
}

impl Relay {
    /// Allows pausing a process and its descendants. Returns false if the process does not exist.
    pub(crate) fn adopt(&self, pid: u32) -> bool {
        let started = stat_field(pid, START_TIME_FIELD);
        lock(&self.adopted).extend(started.map(|started| (pid, started)));
        started.is_some()
    }

    /// Stops the process that holds a session's connection. For a disconnected session of an
    /// application, stops the whole application.
    pub(super) fn stop_process(&self, id: SessionKey) -> Result<StoppedProcesses, String> {
        let session = (self.session(id)).ok_or_else(|| format!("session {id} has ended"))?;
        let ports = (lock(&self.clients).connections.get(&session.conn)).map(|c| c.ports);
        let app = self.host.app_pid(&session.app);
        let mut roots = Vec::from_iter(app);
        if session.app == OTHER_CLIENTS {
            let mut adopted = lock(&self.adopted);
            adopted.retain(|(pid, started)| stat_field(*pid, START_TIME_FIELD) == Some(*started));
            roots.extend(adopted.iter().map(|(pid, _)| *pid));
        }
        let candidates = process_trees(roots);
        let mut pids = candidates.clone();
        pids.retain(|pid| ports.is_some_and(|ports| has_socket(*pid, ports)));
        if pids.is_empty() && app.is_some() {
            pids = candidates;
        }
        pids.retain(|pid| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGSTOP).is_ok());
        if pids.is_empty() {
            return Err(format!(
                "cannot pause session {id}: no process that the lab started holds its connection; \
                 start the client with --app, or use `expire` with an outage"
            ));
        }
        Ok(StoppedProcesses(pids))
    }
}

fn stat_field(pid: u32, number: usize) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 2, the command, may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

/// Returns the roots with their descendants and the members of their process groups.
fn process_trees(mut found: Vec<u32>) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all: Vec<(u32, [Option<u64>; 2])> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .map(|pid| (pid, [PARENT_FIELD, GROUP_FIELD].map(|n| stat_field(pid, n))))
        .collect();
    let mut next = 0;
    while let Some(ancestor) = found.get(next).map(|pid| Some(u64::from(*pid))) {
        for (pid, links) in &all {
            if links.contains(&ancestor) && !found.contains(pid) {
                found.push(*pid);
            }
        }
        next += 1;
    }
    found
}

/// Returns true if the process has a TCP socket with these local and remote ports.
fn has_socket(pid: u32, (local, remote): (u16, u16)) -> bool {
    let (local, remote) = (format!(":{local:04X}"), format!(":{remote:04X}"));
    // Java connects to IPv4 addresses through IPv6 sockets.
    let tables = ["tcp", "tcp6"]
        .map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let sockets: Vec<String> = (tables.iter().flat_map(|table| table.lines()))
        .filter_map(
            |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                [_, from, to, _, _, _, _, _, _, inode, ..]
                    if from.ends_with(&local) && to.ends_with(&remote) =>
                {
                    Some(format!("socket:[{inode}]"))
                }
                _ => None,
            },
        )
        .collect();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter();
    (descriptors.flatten().flatten())
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .any(|target| {
            sockets
                .iter()
                .any(|socket| target.as_os_str() == socket.as_str())
        })
}
