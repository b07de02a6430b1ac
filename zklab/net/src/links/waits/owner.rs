//! The owner of a client: its application, or else the host process that holds its socket.

use std::net::SocketAddr;
use std::sync::Arc;

use zklab_base::event::WORKLOAD_CLIENT;
use zklab_base::process_stat::{has_exited, stat_of};

use crate::links::{open_sockets, sock_diag};

/// Identifies the program that can replace a client's session, and whose exit ends the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OwnerId {
    /// The application that is this endpoint of the network.
    App(usize),
    /// A process, with its start time in clock ticks.
    Process(u32, u64),
}

/// The owner of a client, and the client's name in reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    /// `None` if the owner is unknown.
    pub(super) id: Option<OwnerId>,
    /// The process of an application that holds the client's socket, once it has been found. Its
    /// exit ends the client too.
    pub(super) app_process: Option<OwnerId>,
    pub(super) name: Arc<str>,
}

impl Owner {
    /// Returns the owner of a client whose program the lab cannot find.
    pub(super) fn unknown() -> Self {
        Self {
            id: None,
            app_process: None,
            name: "unknown program".into(),
        }
    }

    /// Returns an application or a program of the user.
    pub(super) fn of_user(id: OwnerId, name: &str) -> Self {
        Self {
            id: Some(id),
            app_process: None,
            name: client_name_of_app(name).into(),
        }
    }

    /// Returns the application and the process whose exits end the client.
    pub(super) fn ids(&self) -> impl Iterator<Item = OwnerId> {
        self.id.into_iter().chain(self.app_process)
    }

    /// Returns false if a connection of `other` cannot belong to a client of this owner.
    pub(super) fn may_be(&self, other: &Self) -> bool {
        let processes = self.app_process.zip(other.app_process);
        self.id.is_some() && self.id == other.id && processes.is_none_or(|(own, its)| own == its)
    }

    /// Searches the host for the process that holds the socket with these local and remote
    /// addresses. Returns `None` if the socket is gone.
    pub(super) fn of_socket(ends: [SocketAddr; 2]) -> Option<Self> {
        let inode = sock_diag::inode_of(ends)?;
        let Some(holder) = open_sockets::holder_of(&inode) else {
            return sock_diag::inode_of(ends).map(|_| Self::unknown());
        };

        let id = OwnerId::Process(holder.pid, holder.start_ticks);
        if !holder.is_lab {
            return Some(Self::of_user(id, &holder.program));
        }
        Some(Self {
            id: Some(id),
            app_process: None,
            name: WORKLOAD_CLIENT.into(),
        })
    }
}

/// Returns the name under which the clients of one of the user's applications or programs are
/// reported. It is never that of the lab's own clients.
#[must_use]
pub fn client_name_of_app(app: &str) -> String {
    if app == WORKLOAD_CLIENT {
        return format!("app {app}");
    }
    app.to_owned()
}

/// Returns true if the process that started at this time has not exited.
pub(super) fn is_running(pid: u32, start_ticks: u64) -> bool {
    stat_of(pid).is_some_and(|stat| stat.starttime == start_ticks && !has_exited(&stat))
}
