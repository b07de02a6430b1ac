//! Finds the endpoint to which a TCP connection belongs, in a lab without namespaces.
//!
//! All programs of such a lab share the host's network, and get the same connection string. The
//! preloaded library assigns most connections to their endpoint, but it has no effect on a
//! statically linked program. Its connections are assigned by the process that holds the socket.
//!
//! A process belongs to the endpoint that its marker variable names, which a daemon keeps. Without
//! that variable, it belongs to the endpoint of its nearest ancestor that has one.

use std::collections::HashMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::TcpStream;

/// Environment variable whose value is the supervisor's process id and the endpoint.
const MARKER_VAR: &str = "ZKLAB_ENDPOINT_OF";
/// Fields of `/proc/PID/stat`, numbered as in proc_pid_stat(5).
const PARENT_FIELD: usize = 4;
const START_TIME_FIELD: usize = 22;

/// The user's programs that run as a part of an endpoint.
#[derive(Debug, Default)]
pub struct ProgramTable {
    roots: Mutex<Vec<RootProcess>>,
}

/// First process of a program.
#[derive(Clone, Copy, Debug)]
struct RootProcess {
    pid: u32,
    /// Distinguishes the process from a later one with the same id.
    start_time: u64,
    endpoint: usize,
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
        let root = stat_field(pid, START_TIME_FIELD).map(|start_time| RootProcess {
            pid,
            start_time,
            endpoint,
        });
        self.running_roots().extend(root);
    }

    /// Returns the endpoint whose program has opened a connection that this process has accepted.
    pub(crate) async fn endpoint_of(self: &Arc<Self>, accepted: &TcpStream) -> Option<usize> {
        if self.running_roots().is_empty() {
            return None;
        }
        let ends = [accepted.peer_addr().ok()?, accepted.local_addr().ok()?];
        let table = Arc::clone(self);
        let find = move || table.connections().get(&ends).copied();
        tokio::task::spawn_blocking(find).await.ok()?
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
        for (pid, endpoint) in self.processes() {
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter();
            let targets = descriptors.flatten().flatten();
            let targets = targets.filter_map(|entry| fs::read_link(entry.path()).ok());
            owners.extend(targets.map(|target| (target.display().to_string(), endpoint)));
        }
        // Java connects to IPv4 addresses through IPv6 sockets.
        let tables = ["tcp", "tcp6"]
            .map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
        let rows = tables.iter().flat_map(|table| table.lines());
        rows.filter_map(|row| {
            let fields = Vec::from_iter(row.split_whitespace());
            let endpoint = *owners.get(&format!("socket:[{}]", fields.get(9)?))?;
            let ends = [parse_address(fields[1])?, parse_address(fields[2])?];
            Some((ends, endpoint))
        })
        .collect()
    }

    /// Returns the id and the endpoint of each process of the programs.
    fn processes(&self) -> Vec<(u32, usize)> {
        let roots = self.running_roots().clone();
        let own_endpoint = |pid: u32| {
            let root = roots.iter().find(|root| root.pid == pid);
            (root.map(|root| root.endpoint)).or_else(|| marked_endpoint(pid))
        };
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut found = Vec::new();
        let mut children: HashMap<u64, Vec<u32>> = HashMap::new();
        for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            if let Some(endpoint) = own_endpoint(pid) {
                found.push((pid, endpoint));
            } else if let Some(parent) = stat_field(pid, PARENT_FIELD) {
                children.entry(parent).or_default().push(pid);
            }
        }
        let mut next = 0;
        while let Some(&(pid, endpoint)) = found.get(next) {
            let unmarked = children.remove(&pid.into()).unwrap_or_default();
            found.extend(unmarked.into_iter().map(|child| (child, endpoint)));
            next += 1;
        }
        found
    }

    fn running_roots(&self) -> MutexGuard<'_, Vec<RootProcess>> {
        let mut roots = self.roots.lock().unwrap_or_else(PoisonError::into_inner);
        roots.retain(|root| stat_field(root.pid, START_TIME_FIELD) == Some(root.start_time));
        roots
    }
}

/// Returns the endpoint of this lab that the marker variable of a process names.
fn marked_endpoint(pid: u32) -> Option<usize> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let prefix = format!("{MARKER_VAR}={}:", std::process::id());
    let environment = String::from_utf8_lossy(&environment);
    let mut variables = environment.split('\0');
    variables.find_map(|variable| variable.strip_prefix(&prefix)?.parse().ok())
}

/// Returns a numeric field of `/proc/PID/stat`, numbered as in proc_pid_stat(5).
pub(crate) fn stat_field(pid: u32, number: usize) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 2, the command, may contain any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

/// Parses an address of `/proc/net/tcp` or `/proc/net/tcp6`, such as `0100007F:0885`.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 16]>::try_from(&bytes[..]) {
        Ok(long) => IpAddr::from(long).to_canonical(),
        Err(_) => IpAddr::from(*bytes.first_chunk::<4>()?),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}
