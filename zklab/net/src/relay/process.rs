//! Finds the process behind a client connection, among those that the lab started, and pauses it.
//!
//! Invariant: pauses stack. A process is resumed only when no `pause-client` or `pause` holds it.

use std::sync::Arc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::Notify;
use zklab_base::process_stat::{processes, start_ticks, stat_of};
use zklab_base::tcp_table::socket_inodes;

use super::record::HexSessionId;
use super::{OTHER_CLIENTS_APP_NAME, Relay, lock};
use crate::links::open_sockets;

/// One pause of a client's processes.
#[derive(Debug)]
pub(super) struct ProcessPause {
    app: String,
    pids: Vec<u32>,
    /// Notified when the application exits or is resumed by a command.
    released: Notify,
}

/// Processes that were stopped with SIGSTOP. Dropping the value resumes those that no other fault
/// holds.
#[derive(Debug)]
pub(super) struct StoppedProcesses {
    relay: Arc<Relay>,
    hold: Arc<ProcessPause>,
}

impl StoppedProcesses {
    /// Waits until [`Relay::end_pauses`] ends this pause.
    pub(super) async fn wait_until_released(&self) {
        self.hold.released.notified().await;
    }
}

impl Drop for StoppedProcesses {
    fn drop(&mut self) {
        lock(&self.relay.active_pauses).retain(|hold| !Arc::ptr_eq(hold, &self.hold));
        let groups = self.relay.host.paused_process_groups();
        let pids = self.hold.pids.iter().copied();
        let is_paused = |pid| groups.iter().any(|group| is_in_group(pid, *group));
        self.relay
            .resume_unless_held(pids.filter(|pid| !is_paused(*pid)));
    }
}

impl Relay {
    /// Returns true if `pause-client` holds a process of the application.
    pub fn has_pause(&self, app: &str) -> bool {
        lock(&self.active_pauses).iter().any(|hold| hold.app == app)
    }

    /// Ends the pauses of an application's processes.
    pub fn end_pauses(&self, app: &str) {
        for hold in lock(&self.active_pauses).extract_if(.., |hold| hold.app == app) {
            hold.released.notify_one();
        }
    }

    /// Resumes the members of a process group that `pause-client` does not hold.
    pub fn resume_group(&self, group: u32) {
        let members = process_trees(vec![group]).into_iter();
        self.resume_unless_held(members.filter(|pid| is_in_group(*pid, group)));
    }

    fn resume_unless_held(&self, pids: impl Iterator<Item = u32>) {
        let holds = lock(&self.active_pauses);
        for pid in pids.filter(|pid| !holds.iter().any(|hold| hold.pids.contains(pid))) {
            // Ignore the error: the process may have been killed.
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGCONT);
        }
    }

    /// Allows pausing a process and its descendants. Returns false if the process does not exist.
    pub fn allow_pausing(&self, pid: u32) -> bool {
        let started = start_ticks(pid);
        lock(&self.pausable_process_roots).extend(started.map(|started| (pid, started)));
        started.is_some()
    }

    /// Stops the process that holds a session's connection. For a disconnected session of an
    /// application, stops the whole application.
    pub(super) fn sigstop_session_process(
        self: &Arc<Self>,
        id: HexSessionId,
    ) -> Result<StoppedProcesses, String> {
        let session = self
            .session(id)
            .ok_or_else(|| format!("session {id} has ended"))?;
        let ports = lock(&self.clients)
            .connections
            .get(&session.last_connection_id)
            .map(|connection| connection.client_and_relay_ports);

        let app_pid = self.host.app_pid(&session.app);
        let mut roots = Vec::from_iter(app_pid);
        if session.app == OTHER_CLIENTS_APP_NAME {
            let mut adopted = lock(&self.pausable_process_roots);
            // The start time distinguishes a process from a later one with the same id.
            adopted.retain(|(pid, started)| start_ticks(*pid) == Some(*started));
            roots.extend(adopted.iter().map(|(pid, _)| *pid));
        }

        let candidates = process_trees(roots);
        let mut pids = candidates.clone();
        pids.retain(|pid| ports.is_some_and(|ports| has_socket(*pid, ports)));
        if pids.is_empty() && app_pid.is_some() {
            pids = candidates;
        }

        // The lock keeps the end of another pause from resuming these processes before this pause
        // is registered.
        let mut holds = lock(&self.active_pauses);
        pids.retain(|pid| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGSTOP).is_ok());
        if pids.is_empty() {
            return Err(format!(
                "cannot pause session {id}: no process that the lab started holds its connection; \
                 start the client with --app, or use `expire` with an outage"
            ));
        }

        let hold = Arc::new(ProcessPause {
            app: session.app,
            pids,
            released: Notify::new(),
        });
        holds.push(Arc::clone(&hold));
        let relay = Arc::clone(self);
        Ok(StoppedProcesses { relay, hold })
    }
}

fn is_in_group(pid: u32, group: u32) -> bool {
    stat_of(pid).is_some_and(|stat| stat.pgrp.unsigned_abs() == group)
}

/// Returns the roots with their descendants and the members of their process groups.
fn process_trees(mut found: Vec<u32>) -> Vec<u32> {
    let stats = processes().filter_map(|(pid, _)| Some((pid, stat_of(pid)?)));
    let all = stats.map(|(pid, stat)| (pid, [stat.ppid, stat.pgrp].map(i32::unsigned_abs)));
    let all = Vec::from_iter(all);

    let mut next = 0;
    while let Some(ancestor) = found.get(next).copied() {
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
fn has_socket(pid: u32, ports: (u16, u16)) -> bool {
    let open = open_sockets::inodes(pid);
    socket_inodes(pid).iter().any(|([local, remote], inode)| {
        (local.port(), remote.port()) == ports && open.contains(inode)
    })
}
