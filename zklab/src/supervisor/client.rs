//! Client side of the connection to a supervisor, as the commands use it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;
use serde::de::DeserializeOwned;

use super::guard::{GUARD, LastOnes};
use super::home::Root;
use super::protocol::{Frame, News, Request};
use crate::event::LabEvent;
use crate::failure::{Context, Exit, Failure};
use crate::id::NodeId;
use crate::net::{self, Emulated, NetKind};
use crate::node::SERVER_JVMFLAGS;

/// Hidden subcommand that runs the supervisor.
pub const SUPERVISE: &str = "__supervise";

/// Hidden subcommand that tests whether a kind of network can be created, and exits.
pub const TRY_NETWORK: &str = "__try-network";

/// Returns the best kind of network that works on this host. Each kind is tested in a child
/// process, because entering a user namespace is irreversible and requires a single thread.
#[must_use]
pub fn best_network() -> NetKind {
    let works = |kind: &NetKind| {
        let program = std::env::current_exe().ok();
        let status = program.and_then(|program| {
            Command::new(program)
                .arg(TRY_NETWORK)
                .arg(kind.to_string())
                .stdin(Stdio::null())
                .status()
                .ok()
        });
        *kind == NetKind::Loopback || status.is_some_and(|status| status.success())
    };
    let choices = NetKind::Auto.choices().iter();
    choices.copied().find(works).unwrap_or(NetKind::Loopback)
}

/// Creates and discards a one-node network of this kind.
///
/// # Errors
/// Fails if the host does not permit it. The hint explains how to enable it.
pub fn try_network(kind: &str) -> Result<(), Failure> {
    let kind: NetKind = kind.parse().map_err(Failure::usage)?;
    net::enter_user_namespace()?;
    if kind.has_namespaces() {
        drop(Emulated::create(kind, &[NodeId(1)], 0)?);
    }
    Ok(())
}

/// Connection to a lab's supervisor.
#[derive(Debug)]
pub struct Connection {
    reader: BufReader<UnixStream>,
}

/// Message that the supervisor sends before its final response.
#[derive(Clone, Debug)]
pub enum Early {
    /// A progress message.
    News(News),
    /// A lab event.
    Event(LabEvent),
    /// A chunk of a streamed file.
    Bytes(Vec<u8>),
}

impl Connection {
    /// Connects to the supervisor of a lab.
    ///
    /// # Errors
    /// Fails if there is no such lab.
    pub fn open(root: &Root, lab: &str) -> Result<Self, Failure> {
        match UnixStream::connect(root.home(lab)?.socket()) {
            Ok(stream) => Ok(Self {
                reader: BufReader::new(stream),
            }),
            Err(_) => root.unknown_lab(lab),
        }
    }

    /// Launches a reaper and a supervisor for a new lab with this kind of network, and connects to
    /// the supervisor.
    ///
    /// Both processes run this executable, with one end of a socket pair as standard input, and
    /// detach themselves.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn launch(net: NetKind) -> Result<Self, Failure> {
        Self::launch_with(net, &[])
    }

    /// Like [`Self::launch`], but for benchmarks: a JVM gets a 1 GiB heap and its default
    /// compilers, unless the user has set `SERVER_JVMFLAGS`.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn launch_to_measure(net: NetKind) -> Result<Self, Failure> {
        match std::env::var_os(SERVER_JVMFLAGS) {
            Some(_) => Self::launch(net),
            None => Self::launch_with(net, &[(SERVER_JVMFLAGS, "-Xmx1g")]),
        }
    }

    fn launch_with(net: NetKind, environment: &[(&str, &str)]) -> Result<Self, Failure> {
        let cannot = || "cannot start the supervisor".to_owned();
        let (ours, theirs) = UnixStream::pair().doing(cannot)?;
        let program = std::env::current_exe().doing(cannot)?;
        let mut guard = Command::new(program)
            .arg(GUARD)
            .arg(net.to_string())
            .envs(environment.iter().copied())
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .doing(cannot)?;
        // Reap the child, so that a process that creates many labs does not accumulate zombies.
        let bury = std::thread::Builder::new().spawn(move || guard.wait());
        bury.doing(cannot)?;
        Ok(Self {
            reader: BufReader::new(ours),
        })
    }

    /// Sends a request and returns the final response. Interim messages go to `on_interim`; if it
    /// returns false, the call stops and returns `None`.
    ///
    /// # Errors
    /// Fails with the supervisor's error, or if the supervisor has exited.
    pub fn call<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        mut early: impl FnMut(Early) -> bool,
    ) -> Result<Option<T>, Failure> {
        let mut line =
            serde_json::to_vec(request).doing(|| "cannot encode the request".to_owned())?;
        line.push(b'\n');
        // If the supervisor has exited, the read below reports it.
        let _ = self.reader.get_mut().write_all(&line);
        loop {
            let early_one = match self.frame()? {
                Frame::Done(value) => {
                    return serde_json::from_value(value)
                        .map(Some)
                        .doing(|| "invalid response from the supervisor".to_owned());
                }
                Frame::Failed(failure) => return Err(failure),
                Frame::News(news) => Early::News(news),
                Frame::Event(event) => Early::Event(event),
                Frame::Bytes(count) => Early::Bytes(self.bytes(count)?),
            };
            if !early(early_one) {
                return Ok(None);
            }
        }
    }

    /// Waits until the supervisor has closed the connection, and it and its reaper have exited.
    pub fn wait_closed(mut self) {
        let peer = getsockopt(self.reader.get_ref(), PeerCredentials);
        // If this process launched the supervisor, it created the socket pair and is its own peer.
        let peer = peer.map(|peer| Pid::from_raw(peer.pid()));
        let last = peer
            .ok()
            .filter(|peer| *peer != Pid::this())
            .map(LastOnes::of);
        let mut rest = String::new();
        while matches!(self.reader.read_line(&mut rest), Ok(count) if count > 0) {}
        if let Some(last) = last {
            last.wait();
        }
    }

    /// Returns a function that asks the supervisor to finish the current request, by closing the
    /// write half of the connection.
    ///
    /// # Errors
    /// Fails if no file descriptor is available.
    pub fn ender(&self) -> Result<impl FnOnce() + Send + use<>, Failure> {
        let stream = self
            .reader
            .get_ref()
            .try_clone()
            .doing(|| "cannot duplicate the supervisor connection".to_owned())?;
        Ok(move || {
            // Ignore the error: the supervisor has exited, so the response has already ended.
            let _ = stream.shutdown(Shutdown::Write);
        })
    }

    fn bytes(&mut self, count: usize) -> Result<Vec<u8>, Failure> {
        let mut bytes = vec![0; count];
        self.reader
            .read_exact(&mut bytes)
            .doing(|| "the lab's supervisor exited unexpectedly".to_owned())?;
        Ok(bytes)
    }

    fn frame(&mut self) -> Result<Frame, Failure> {
        let mut line = String::new();
        let count = self.reader.read_line(&mut line).unwrap_or(0);
        if count == 0 {
            return Err(Failure::new(
                Exit::Environment,
                "the lab's supervisor exited unexpectedly, which also stopped its servers",
            )
            .hint("start a new lab with `zklab up`"));
        }
        serde_json::from_str(&line)
            .doing(|| "invalid response from the supervisor".to_owned())
            .map_err(|failure| {
                failure.hint(
                    "the lab may have been started by another version of \
                zklab; `zklab down` still works",
                )
            })
    }
}
