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
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::LabEvent;
use zklab_base::id::NodeId;
use zklab_net::links::{self, NamespacedNetwork, NetKind};

use super::lab_dir::RuntimeDir;
use super::protocol::{Frame, ProgressMessage, Request};
use super::reaper::{REAPER_SUBCOMMAND, SupervisorAndReaperPidfds};
use crate::node::SERVER_JVMFLAGS;

/// Hidden subcommand that runs the supervisor.
pub const SUPERVISE_SUBCOMMAND: &str = "__supervise";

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
                .stderr(Stdio::null())
                .status()
                .ok()
        });
        status.is_some_and(|status| status.success())
    };
    let choices = NetKind::Auto.backends_to_try().iter();
    choices
        .copied()
        .find(|kind| !kind.has_namespaces() || works(kind))
        .unwrap_or(NetKind::Loopback)
}

/// Creates and discards a one-node network of this kind.
///
/// # Errors
/// Fails if the host does not permit it. The hint explains how to enable it.
pub fn try_network(kind: &str) -> Result<(), LabError> {
    let kind: NetKind = kind.parse().map_err(LabError::usage)?;
    links::enter_user_namespace()?;
    if kind.has_namespaces() {
        drop(NamespacedNetwork::create(kind, &[NodeId(1)], 0)?);
    }
    Ok(())
}

/// Connection to a lab's supervisor.
#[derive(Debug)]
pub struct Connection {
    reader: BufReader<UnixStream>,
    /// The supervisor's parent, if this process has launched it.
    reaper: Option<Pid>,
}

/// Message that the supervisor sends before its final response.
#[derive(Clone, Debug)]
pub enum InterimMessage {
    /// A progress message.
    News(ProgressMessage),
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
    pub fn open(root: &RuntimeDir, lab: &str) -> Result<Self, LabError> {
        match UnixStream::connect(root.lab_dir(lab)?.socket()) {
            Ok(stream) => Ok(Self {
                reader: BufReader::new(stream),
                reaper: None,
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
    pub fn launch(net: NetKind) -> Result<Self, LabError> {
        Self::launch_with(net, &[])
    }

    /// Like [`Self::launch`], but for benchmarks: a JVM gets a 1 GiB heap and its default
    /// compilers, unless the user has set `SERVER_JVMFLAGS`.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn launch_for_benchmark(net: NetKind) -> Result<Self, LabError> {
        match std::env::var_os(SERVER_JVMFLAGS) {
            Some(_) => Self::launch(net),
            None => Self::launch_with(net, &[(SERVER_JVMFLAGS, "-Xmx1g")]),
        }
    }

    fn launch_with(net: NetKind, environment: &[(&str, &str)]) -> Result<Self, LabError> {
        let context = || "cannot start the supervisor".to_owned();
        let (ours, theirs) = UnixStream::pair().doing(context)?;
        let program = std::env::current_exe().doing(context)?;
        let mut reaper = Command::new(program)
            .arg(REAPER_SUBCOMMAND)
            .arg(net.to_string())
            .envs(environment.iter().copied())
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .doing(context)?;
        let reaper_pid = Pid::from_raw(reaper.id().cast_signed());

        // Reap the child, so that a process that creates many labs does not accumulate zombies.
        let waiter = std::thread::Builder::new().spawn(move || reaper.wait());
        waiter.doing(context)?;
        Ok(Self {
            reader: BufReader::new(ours),
            reaper: Some(reaper_pid),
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
        mut on_interim: impl FnMut(InterimMessage) -> bool,
    ) -> Result<Option<T>, LabError> {
        let mut line =
            serde_json::to_vec(request).doing(|| "cannot encode the request".to_owned())?;
        line.push(b'\n');
        // If the supervisor has exited, the read below reports it.
        let _ = self.reader.get_mut().write_all(&line);

        loop {
            let interim = match self.read_frame()? {
                Frame::Done(value) => {
                    return serde_json::from_value(value)
                        .map(Some)
                        .map_err(|error| invalid_response(&error));
                }
                Frame::Failed(failure) => return Err(failure),
                Frame::News(news) => InterimMessage::News(news),
                Frame::Event(event) => InterimMessage::Event(event),
                Frame::Bytes(count) => InterimMessage::Bytes(self.read_bytes(count)?),
            };
            if !on_interim(interim) {
                return Ok(None);
            }
        }
    }

    /// Waits until the supervisor has closed the connection, and it and its reaper have exited.
    pub fn wait_for_supervisor_exit(mut self) {
        let peer = getsockopt(self.reader.get_ref(), PeerCredentials);
        // If this process launched the supervisor, it created the socket pair and is its own peer.
        let peer = peer.map(|peer| Pid::from_raw(peer.pid()));
        let processes = peer
            .ok()
            .filter(|peer| *peer != Pid::this())
            .map(SupervisorAndReaperPidfds::open);
        let mut rest = String::new();
        while matches!(self.reader.read_line(&mut rest), Ok(count) if count > 0) {}
        if let Some(last) = processes.or_else(|| self.reaper.map(SupervisorAndReaperPidfds::open)) {
            last.wait();
        }
    }

    /// Returns a function that asks the supervisor to finish the current request, by closing the
    /// write half of the connection.
    ///
    /// # Errors
    /// Fails if no file descriptor is available.
    pub fn write_half_closer(&self) -> Result<impl FnOnce() + Send + use<>, LabError> {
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

    fn read_bytes(&mut self, count: usize) -> Result<Vec<u8>, LabError> {
        let mut bytes = vec![0; count];
        self.reader
            .read_exact(&mut bytes)
            .doing(|| "the lab's supervisor exited unexpectedly".to_owned())?;
        Ok(bytes)
    }

    fn read_frame(&mut self) -> Result<Frame, LabError> {
        let mut line = String::new();
        let count = self.reader.read_line(&mut line).unwrap_or(0);
        if count == 0 {
            return Err(LabError::new(
                Exit::Environment,
                "the lab's supervisor exited unexpectedly, which also stopped its servers",
            )
            .hint("start a new lab with `zklab up`"));
        }
        serde_json::from_str(&line).map_err(|error| invalid_response(&error))
    }
}

fn invalid_response(error: &serde_json::Error) -> LabError {
    LabError::environment(format!("invalid response from the supervisor: {error}")).hint(
        "if another version of zklab started the lab, use that version; `zklab down` still works",
    )
}
