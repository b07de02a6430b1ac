//! A listening port that stands for a node, and so can also refuse or ignore connection attempts.
//!
//! Invariant: the port stays bound in every state, so no other process can take it.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use zkd_proto::log;

use super::system;

/// Listen backlog. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// Pause after a failed `accept`, which most likely ran out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Response of a port to connection attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GateState {
    /// Connections are established.
    Accepting,
    /// Attempts fail at once, as on a host where the server is not running.
    Refusing,
    /// Attempts get no response, as behind a cut link.
    Silent,
}

impl GateState {
    /// Returns the state that imitates a server with these properties.
    pub(crate) fn of(is_reachable: bool, is_listening: bool) -> Self {
        match (is_reachable, is_listening) {
            (false, _) => Self::Silent,
            (true, false) => Self::Refusing,
            (true, true) => Self::Accepting,
        }
    }
}

/// Nonblocking TCP listener with a [`GateState`].
#[derive(Debug)]
pub(crate) struct GatedListener {
    socket: Socket,
    address: SocketAddr,
    state: GateState,
}

/// Creates a TCP socket in the network namespace of the calling thread.
pub(crate) fn host_socket() -> io::Result<Socket> {
    Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)
}

impl GatedListener {
    /// Listens on an address of the host. Port 0 selects a free port.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_with(host_socket, address)
    }

    /// Like [`Self::bind`], but in the network namespace of the sockets from `new_socket`.
    pub(crate) fn bind_with(
        new_socket: impl Fn() -> io::Result<Socket>,
        address: SocketAddr,
    ) -> io::Result<Self> {
        let bind = |address: SocketAddr| -> io::Result<(Socket, SocketAddr)> {
            let socket = new_socket()?;
            socket.set_reuse_address(true)?;
            socket.bind(&address.into())?;
            let bound = socket.local_addr()?.as_socket();
            Ok((socket, bound.unwrap_or(address)))
        };
        let (mut socket, bound) = bind(address)?;
        if address.port() == 0 {
            // A socket that stops listening keeps only a port that it has requested by number.
            (socket, _) = bind(bound)?;
        }
        socket.listen(BACKLOG)?;
        Ok(Self {
            socket,
            address: bound,
            state: GateState::Accepting,
        })
    }

    /// Changes the response to connection attempts. Established connections are not affected.
    pub(super) fn set_state(&mut self, state: GateState) {
        if state == self.state {
            return;
        }
        system::set_ignores_packets(&self.socket, state == GateState::Silent);
        // With SO_REUSEADDR, another socket could bind a port that is not listening.
        let is_listening = state != GateState::Refusing;
        let changed = self.socket.set_reuse_address(is_listening).and_then(|()| {
            if is_listening {
                self.socket.listen(BACKLOG)
            } else {
                self.socket.shutdown(Shutdown::Read)
            }
        });
        match changed {
            Ok(()) => self.state = state,
            Err(error) => log::error!(%error, %self.address, ?state, "failed to change a port"),
        }
    }

    /// Passes each new connection to `on_connection`, and keeps the port in the state that
    /// `state_of` derives from `status`. Runs until its task is aborted.
    pub(crate) async fn serve<T>(
        mut self,
        mut status: watch::Receiver<T>,
        state_of: impl Fn(&T) -> GateState,
        on_connection: impl Fn(TcpStream),
    ) {
        loop {
            self.set_state(state_of(&status.borrow_and_update()));
            tokio::select! {
                biased;
                Ok(()) = status.changed() => {}
                Err(_) = self.accept_all(&on_connection) => {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Accepts connections until that fails.
    async fn accept_all(&self, on_connection: &impl Fn(TcpStream)) -> io::Result<()> {
        if self.state == GateState::Refusing {
            return std::future::pending().await;
        }
        // Register a copy each time, because tokio treats a socket that was shut down as closed
        // for ever.
        let listener = TcpListener::from_std(self.socket.try_clone()?.into())?;
        loop {
            on_connection(listener.accept().await?.0);
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn socket(&self) -> &Socket {
        &self.socket
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::GateState::{Accepting, Refusing, Silent};
    use super::*;

    #[test]
    fn every_transition_changes_the_response_and_keeps_the_port() {
        let mut gate = GatedListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        for state in [Refusing, Silent, Accepting, Silent, Refusing, Accepting] {
            gate.set_state(state);
            let (timeout_ms, expected) = match state {
                Accepting => (20_000, None),
                Refusing => (20_000, Some(ErrorKind::ConnectionRefused)),
                Silent => (100, Some(ErrorKind::TimedOut)),
            };
            let timeout = Duration::from_millis(timeout_ms);
            let result = std::net::TcpStream::connect_timeout(&gate.address(), timeout);
            assert_eq!(result.err().map(|error| error.kind()), expected);
            assert!(GatedListener::bind(gate.address()).is_err(), "{state:?}");
        }
    }
}
