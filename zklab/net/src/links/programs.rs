//! Finds the endpoint to which a TCP connection belongs, in a lab without namespaces.
//!
//! All programs of such a lab share the host's network, and get the same connection string. The
//! preloaded library assigns most connections to their endpoint, but it has no effect on a
//! statically linked program. Its connections are assigned by the process that holds the socket.
//!
//! A process belongs to the endpoint that its marker variable names, which a daemon keeps. Without
//! that variable, it belongs to the endpoint of its nearest ancestor that has one.
//!
//! The known processes of the programs are searched first. Only then is `/proc` listed, to find new
//! ones. A process that belongs to no program is read once, and skipped from then on.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::DirEntryExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::TcpStream;
use zklab_base::process_stat::{processes, start_ticks, stat_of};
use zklab_base::tcp_table::socket_inodes;

use super::sock_diag;

/// Environment variable whose value is the supervisor's process id and the endpoint.
const MARKER_VAR: &str = "ZKLAB_ENDPOINT_OF";

/// The user's programs that run as a part of an endpoint.
#[derive(Debug, Default)]
pub struct ProgramTable {
    /// The first process of each program.
    roots: Mutex<Vec<ProgramProcess>>,
    last_search: Mutex<ProcessSearch>,
}

/// Result of a search of `/proc`.
#[derive(Debug, Default)]
struct ProcessSearch {
    members: Vec<ProgramProcess>,
    /// The processes of no program, each with the inode number of its directory in `/proc`. A later
    /// process with the same id gets another number.
    unrelated: HashSet<(u32, u64)>,
}

/// Process of a program.
#[derive(Clone, Copy, Debug)]
struct ProgramProcess {
    pid: u32,
    /// Distinguishes the process from a later one with the same id.
    start_time: u64,
    endpoint: usize,
}

impl ProgramProcess {
    fn find(pid: u32, endpoint: usize) -> Option<Self> {
        let start_time = start_ticks(pid)?;
        Some(Self {
            pid,
            start_time,
            endpoint,
        })
    }

    fn is_running(&self) -> bool {
        start_ticks(self.pid) == Some(self.start_time)
    }
}

/// TCP connection between the programs of two endpoints that does not cross their link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectConnection {
    /// The two endpoints.
    pub endpoints: [usize; 2],
    /// The address of each endpoint's socket.
    pub addresses: [SocketAddr; 2],
}

impl ProgramTable {
    /// Returns the environment variable that marks a process as a part of `endpoint`.
    pub fn marker(endpoint: usize) -> (String, String) {
        let supervisor = std::process::id();
        (MARKER_VAR.to_owned(), format!("{supervisor}:{endpoint}"))
    }

    /// Makes a process and its descendants a part of `endpoint`.
    pub fn register(&self, pid: u32, endpoint: usize) {
        self.running_roots()
            .extend(ProgramProcess::find(pid, endpoint));
    }

    /// Returns the endpoint whose program has opened a connection that this process has accepted.
    pub(crate) async fn endpoint_of(self: &Arc<Self>, accepted: &TcpStream) -> Option<usize> {
        if self.running_roots().is_empty() {
            return None;
        }
        let ends = [accepted.peer_addr().ok()?, accepted.local_addr().ok()?];
        let table = Arc::clone(self);
        let find = move || table.endpoint_of_socket(ends);
        tokio::task::spawn_blocking(find).await.ok()?
    }

    /// Returns the endpoint whose program has the socket with these local and remote addresses.
    pub fn endpoint_of_socket(&self, ends: [SocketAddr; 2]) -> Option<usize> {
        let inode = sock_diag::inode_of(ends)?;
        let has_socket =
            |one: &ProgramProcess| read_inodes(one.pid).contains(&inode) && one.is_running();
        let mut known = self.running_roots().clone();
        known.extend(&self.last_search().members);
        let holder = known.into_iter().find(has_socket);
        let holder = holder.or_else(|| self.processes().into_iter().find(has_socket));
        holder.map(|process| process.endpoint)
    }

    /// Returns the open connections that lead directly from one endpoint to another, once for each
    /// direction.
    pub fn direct_connections(&self) -> Vec<DirectConnection> {
        let connections = self.connections();
        let direct = connections.iter().filter_map(|(&[local, remote], &one)| {
            let other = *connections.get(&[remote, local])?;
            (one != other).then_some(DirectConnection {
                endpoints: [one, other],
                addresses: [local, remote],
            })
        });
        direct.collect()
    }

    /// Returns the endpoint of each of the programs' sockets, by local and remote address.
    fn connections(&self) -> HashMap<[SocketAddr; 2], usize> {
        let mut owners = HashMap::new();
        for process in self.processes() {
            let inodes = read_inodes(process.pid).into_iter();
            owners.extend(inodes.map(|inode| (inode, process.endpoint)));
        }
        let sockets = socket_inodes("self").into_iter();
        sockets
            .filter_map(|(ends, inode)| Some((ends, *owners.get(&inode)?)))
            .collect()
    }

    /// Searches `/proc` for the processes of the programs.
    fn processes(&self) -> Vec<ProgramProcess> {
        let mut last = self.last_search();
        let mut members = self.running_roots().clone();
        let mut unrelated = HashSet::new();
        let mut children: HashMap<u64, Vec<(u32, u64)>> = HashMap::new();

        let entries = processes().map(|(pid, entry)| (pid, entry.ino()));
        for entry @ (pid, _) in entries {
            if members.iter().any(|member| member.pid == pid) {
                continue;
            }
            if last.unrelated.contains(&entry) {
                unrelated.insert(entry);
                continue;
            }

            let environment = fs::read(format!("/proc/{pid}/environ")).ok();
            if let Some(endpoint) = environment.as_deref().and_then(marked_endpoint) {
                members.extend(ProgramProcess::find(pid, endpoint));
            } else if let Some(stat) = stat_of(pid) {
                children
                    .entry(u64::from(stat.ppid.unsigned_abs()))
                    .or_default()
                    .push(entry);
                // The environment is empty during execve(2). A kernel thread has no memory.
                let may_be_starting =
                    environment.is_some_and(|bytes| bytes.is_empty()) && stat.vsize != 0;
                if !may_be_starting {
                    unrelated.insert(entry);
                }
            }
        }

        // A process without the marker belongs to the endpoint of its nearest ancestor that has an
        // endpoint. `members` grows during the loop, which thus reaches indirect descendants too.
        let mut next = 0;
        while let Some(&parent) = members.get(next) {
            for child in children.remove(&parent.pid.into()).unwrap_or_default() {
                unrelated.remove(&child);
                members.extend(ProgramProcess::find(child.0, parent.endpoint));
            }
            next += 1;
        }

        *last = ProcessSearch { members, unrelated };
        last.members.clone()
    }

    fn last_search(&self) -> MutexGuard<'_, ProcessSearch> {
        self.last_search
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn running_roots(&self) -> MutexGuard<'_, Vec<ProgramProcess>> {
        let mut roots = self.roots.lock().unwrap_or_else(PoisonError::into_inner);
        roots.retain(ProgramProcess::is_running);
        roots
    }
}

/// Returns the inode numbers of a process's sockets.
pub(crate) fn read_inodes(pid: u32) -> Vec<String> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter();
    let inode = |entry: fs::DirEntry| {
        let target = fs::read_link(entry.path()).ok()?;
        let inode = target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?;
        Some(inode.to_owned())
    };
    descriptors.flatten().flatten().filter_map(inode).collect()
}

/// Returns the endpoint of this lab that the marker variable in an environment names.
fn marked_endpoint(environment: &[u8]) -> Option<usize> {
    let prefix = format!("{MARKER_VAR}={}:", std::process::id());
    let environment = String::from_utf8_lossy(environment);
    let mut variables = environment.split('\0');
    variables.find_map(|variable| variable.strip_prefix(&prefix)?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use super::*;

    #[test]
    fn new_daemon_is_found_and_unrelated_processes_are_not_read_again() {
        let (table, listener) = (
            ProgramTable::default(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ends = [client.local_addr().unwrap(), client.peer_addr().unwrap()];
        let (mut server, _) = listener.accept().unwrap();
        assert_eq!(table.endpoint_of_socket(ends), None);
        let mut daemon = Command::new("cat")
            .envs([ProgramTable::marker(7)])
            .stdin(OwnedFd::from(client.try_clone().unwrap()))
            .stdout(OwnedFd::from(client))
            .spawn()
            .unwrap();
        server.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();
        assert_eq!(table.endpoint_of_socket(ends), Some(7));
        assert_eq!(table.connections().get(&ends), Some(&7));

        // To a table that has seen the daemon as unrelated, its marker makes no difference.
        let other = ProgramTable::default();
        let (_, entry) = processes().find(|(pid, _)| *pid == daemon.id()).unwrap();
        other
            .last_search()
            .unrelated
            .insert((daemon.id(), entry.ino()));
        assert_eq!(other.endpoint_of_socket(ends), None);
        assert!(
            other
                .last_search()
                .unrelated
                .iter()
                .any(|(pid, _)| *pid == std::process::id())
        );
        drop(server);
        daemon.wait().unwrap();
    }
}
