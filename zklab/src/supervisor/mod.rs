//! The supervisor: the long-lived process that owns a lab.
//!
//! `zklab up` starts it. It detaches from the terminal, locks the lab's directory, starts the
//! servers as its children, and serves later commands on a Unix socket. If it exits for any reason,
//! the kernel kills the servers and the reaper process removes the lab's files.
//!
//! It runs a current-thread runtime on its main thread, because the kernel ties the parent-death
//! signal to the thread that spawned the child.

mod apps;
pub mod client;
mod faults;
pub mod guard;
pub mod home;
pub mod kill_leader;
mod last_words;
pub mod lifecycle;
mod members;
pub mod origin;
pub mod pcap;
pub mod protocol;
pub mod up;
pub mod wire;

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::SigSet;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

use self::home::{Belongings, Held, Home, Root};
use self::protocol::{DownReport, Frame, Info, InfoApp, InfoNode, News, Request, UpRequest};
use self::wire::Wire;
use crate::clock::{ms, now_us};
use crate::ensemble::{Ensemble, status};
use crate::event::{LabEventKind, Source};
use crate::failure::{Context, Exit, Failure};
use crate::fault::{Faults, Profile, network};
use crate::id::NodeId;
use crate::net::{self, NetKind};
use crate::node::kin;
use crate::observe::stall::StallMeter;

/// Shortest host stall that is recorded as an event.
const STALL_EVENT_MIN: Duration = Duration::from_millis(20);

/// A running lab, with the resources that the supervisor holds for it.
#[derive(Debug)]
pub struct Lab {
    /// The nodes and their network.
    pub ensemble: Arc<Ensemble>,
    /// Monitor of host stalls.
    pub stall: StallMeter,
    /// The active faults.
    pub faults: Arc<Faults>,
    /// Observer of the messages between servers.
    pub wire: Arc<Wire>,
    /// The link profile, which supplies the base settings of all links.
    profile: Option<Profile>,
    /// Serializes the adding and removing of nodes.
    members: tokio::sync::Mutex<()>,
    root: Root,
    home: Home,
    /// Lock that marks the lab as owned by this process.
    _held: Held,
    /// Makes the supervisor exit, after a request has stopped the lab.
    end: mpsc::Sender<()>,
}

/// Entry point of the supervisor process. Standard input is the connection to the command that
/// launched it.
///
/// # Errors
/// Fails if the process cannot be set up. Later errors are sent to the command instead.
pub fn run() -> Result<(), Failure> {
    // This process outlives the shell, so it must not keep the shell's lock files and pipes open.
    close_inherited();
    crate::limits::raise_open_files();
    let cannot = || "cannot start the supervisor".to_owned();
    // The launcher may have blocked signals. The servers would inherit that mask and never receive
    // SIGTERM.
    SigSet::all().thread_unblock().doing(cannot)?;
    nix::unistd::setsid().doing(cannot)?;
    std::env::set_current_dir("/").doing(cannot)?;
    // Entering a user namespace requires a single thread, so do it before the runtime starts. An
    // error is reported to the command later.
    let prepared = prepare();
    let stdin = std::io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .doing(cannot)?;
    let stream = std::os::unix::net::UnixStream::from(stdin);
    stream.set_nonblocking(true).doing(cannot)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(cannot)?;
    runtime.block_on(async {
        let stream = UnixStream::from_std(stream).doing(cannot)?;
        serve(stream, prepared).await
    })
}

/// Enters a user namespace if the network kind named in the arguments needs its privileges.
fn prepare() -> Result<(), Failure> {
    let word = std::env::args().nth(2).unwrap_or_default();
    let wish = NetKind::from_str(&word).unwrap_or(NetKind::Loopback);
    match wish {
        NetKind::Loopback => Ok(()),
        NetKind::Tun | NetKind::Packet => net::enter_user_namespace(),
        NetKind::Auto => {
            // On failure, the lab falls back to the loopback network.
            let _ = net::enter_user_namespace();
            Ok(())
        }
    }
}

fn close_inherited() {
    let Ok(entries) = fs::read_dir("/proc/self/fd") else {
        return;
    };
    let open: Vec<i32> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|fd| *fd > 2)
        .collect();
    for fd in open {
        // Ignore the error: the descriptor of the directory listing is already closed.
        let _ = nix::unistd::close(fd);
    }
}

/// Starts the lab for the first connection, and then serves further commands until the lab stops.
async fn serve(stream: UnixStream, prepared: Result<(), Failure>) -> Result<(), Failure> {
    let mut talk = Talk::new(stream);
    let Some(Request::Up(request)) = talk.request().await else {
        return Ok(());
    };
    let (end, mut ended) = mpsc::channel(1);
    let lab = match prepared.and_then(|()| Lab::found(&request, end)) {
        Ok(lab) => Arc::new(lab),
        Err(failure) => {
            // Listing the labs removes the root directory if it is empty.
            let _ = Root::open().and_then(|root| root.labs());
            talk.finish(Err::<(), _>(failure)).await;
            return Ok(());
        }
    };
    let made = {
        let news = talk.news();
        tokio::select! {
            made = up::run(&lab, &request, news) => Some(made),
            () = talk.hung_up() => None,
        }
    };
    let (listener, mut lease) = match made {
        Some(Ok(report)) => match lab.listen() {
            Ok(listener) => {
                let reader = talk.finish_and_keep(Ok(report)).await;
                (listener, request.lease.then_some(reader))
            }
            Err(failure) => return give_up(&lab, talk, failure).await,
        },
        Some(Err(failure)) => return give_up(&lab, talk, failure).await,
        None => {
            let failure = Failure::new(Exit::Interrupted, "interrupted");
            return give_up(&lab, talk, failure).await;
        }
    };
    let cannot = || "cannot install signal handlers".to_owned();
    let mut terminate = signal(SignalKind::terminate()).doing(cannot)?;
    let mut interrupt = signal(SignalKind::interrupt()).doing(cannot)?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, _)) = accepted {
                    tokio::spawn(answer(Arc::clone(&lab), Talk::new(stream)));
                }
            }
            _ = ended.recv() => return Ok(()),
            () = ended_lease(&mut lease) => return lab.down(false).await.map(drop),
            _ = terminate.recv() => return lab.down(false).await.map(drop),
            _ = interrupt.recv() => return lab.down(false).await.map(drop),
        }
    }
}

/// Waits until the lease connection closes. Never completes for a lab without a lease.
async fn ended_lease(lease: &mut Option<BufReader<OwnedReadHalf>>) {
    let Some(reader) = lease else {
        return std::future::pending().await;
    };
    let mut rest = [0; 64];
    while matches!(reader.read(&mut rest).await, Ok(count) if count > 0) {}
}

async fn give_up(lab: &Lab, talk: Talk, mut failure: Failure) -> Result<(), Failure> {
    if failure.exit != Exit::Interrupted
        && let Some(place) = last_words::keep(lab)
    {
        let kept = format!(
            "the server logs were kept: {}/n*/server.log",
            place.display()
        );
        failure.hint = Some(match failure.hint {
            Some(hint) => format!("{hint}; {kept}"),
            None => kept,
        });
    }
    let ended = lab.down(false).await.map(drop);
    talk.finish(Err::<(), _>(failure)).await;
    ended
}

/// Handles the request on one connection.
async fn answer(lab: Arc<Lab>, mut talk: Talk) {
    let Some(request) = talk.request().await else {
        return;
    };
    tracing::info!(?request, "received request");
    let news = talk.news();
    let ensemble = &lab.ensemble;
    match request {
        Request::Up(_) => {
            talk.finish(Err::<(), _>(Failure::usage("the lab is already running")))
                .await;
        }
        Request::Status => talk.finish(Ok(status::probe(ensemble).await)).await,
        Request::Info => talk.finish(Ok(lab.info())).await,
        Request::Fault(request) => faults::answer(&lab, request, talk).await,
        Request::Watch(request) => wire::watch(&lab, request, talk).await,
        Request::Flow(request) => talk.finish(Ok(wire::flow(&lab, &request).await)).await,
        Request::Door { node } => talk.finish(lifecycle::door(ensemble, &node).await).await,
        Request::KillLeader(request) => {
            let work = kill_leader::run(&lab, &request, &news);
            talk.finish_unless_gone(work).await;
        }
        Request::Pcap(request) => pcap::answer(&lab, request, talk).await,
        Request::Events { follow } => talk.tell_events(ensemble, follow).await,
        Request::Down { keep_data } => {
            let report = lab.down(keep_data).await;
            talk.finish(report).await;
            // Ignore the error: the process is already exiting.
            let _ = lab.end.send(()).await;
        }
    }
}

impl Lab {
    /// Acquires the lab's resources: its network, its lab directory and its data directory.
    fn found(request: &UpRequest, end: mpsc::Sender<()>) -> Result<Self, Failure> {
        let root = Root::open()?;
        let begin = now_us();
        let (mut spec, nodes, net) = up::design(request, &root)?;
        let made_us = now_us();
        let belongings = Belongings {
            data_dir: spec.data_dir.clone(),
            nodes: nodes.iter().map(|node| node.id).collect(),
            keep_data: spec.keep_data,
            supervisor: std::process::id(),
        };
        let (home, held) = root.claim(&spec.name, &belongings)?;
        log_to(&home)?;
        for (app, log) in &mut spec.apps {
            *log = home.app_log(&app.name);
        }
        let ensemble = Ensemble::new(spec, nodes, net, request.asked_us);
        if ensemble.net.kind().has_namespaces() {
            let kind = LabEventKind::NetReady {
                net: ensemble.net.kind().to_string(),
                took_us: made_us - begin,
            };
            ensemble.journal.push(made_us, None, Source::Lab, kind);
        }
        let stall = {
            let ensemble = Arc::clone(&ensemble);
            StallMeter::start(STALL_EVENT_MIN, move |end_us, length_us| {
                let kind = LabEventKind::HostStall {
                    ms: length_us / 1000,
                };
                ensemble.journal.push(end_us, None, Source::Host, kind);
            })
        };
        let wire = Arc::new(Wire::default());
        if !request.no_wire {
            wire::listen(&ensemble, &wire)?;
        }
        let faults = Arc::new(Faults {
            board: network::board(&ensemble, request.seed, request.profile.as_deref())?,
            withheld: Arc::clone(&wire.rules),
            seed: request.seed,
            ensemble: Arc::clone(&ensemble),
        });
        Ok(Self {
            faults,
            wire,
            profile: request.profile.as_deref().cloned(),
            members: tokio::sync::Mutex::default(),
            ensemble,
            stall,
            root,
            home,
            _held: held,
            end,
        })
    }

    /// Starts a node like [`Faults::start`]. Must be called on the main thread.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(&self, id: NodeId) -> Result<(), Failure> {
        self.faults.start(id)
    }

    fn listen(&self) -> Result<UnixListener, Failure> {
        let socket = self.home.socket();
        let cannot = || format!("cannot listen on {}", socket.display());
        let listener = UnixListener::bind(&socket).doing(cannot)?;
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o600)).doing(cannot)?;
        Ok(listener)
    }

    /// Stops the servers and removes the lab's files, except for data that is to be kept.
    async fn down(&self, keep_data: bool) -> Result<DownReport, Failure> {
        let begin = now_us();
        let spec = &self.ensemble.spec;
        let keep = keep_data || spec.keep_data;
        self.ensemble.end_all(keep).await?;
        kin::end(std::process::id(), &spec.data_dir);
        let nodes = self.ensemble.ids();
        let count = nodes.len();
        self.note(nodes, keep)?;
        self.root.remove(&self.home)?;
        Ok(DownReport {
            v: 1,
            cmd: "down".to_owned(),
            lab: spec.name.clone(),
            nodes: count,
            ms: ms(now_us() - begin),
            kept: keep.then(|| spec.data_dir.clone()),
        })
    }

    /// Saves the list of what has to be removed with the lab.
    fn note(&self, nodes: Vec<NodeId>, keep_data: bool) -> Result<(), Failure> {
        self.home.note(&Belongings {
            data_dir: self.ensemble.spec.data_dir.clone(),
            nodes,
            keep_data,
            supervisor: std::process::id(),
        })
    }

    fn info(&self) -> Info {
        let ensemble = &self.ensemble;
        let leader = ensemble.serving_leader().map(|(id, _)| id);
        Info {
            v: 1,
            lab: ensemble.spec.name.clone(),
            supervisor_pid: std::process::id(),
            start_us: ensemble.start_us,
            disks: ensemble.spec.disks,
            clocks: ensemble.spec.follows_clocks,
            apps: ensemble
                .apps
                .iter()
                .map(|app| InfoApp {
                    name: app.request.name.clone(),
                    addr: ensemble
                        .net
                        .guest(app.place)
                        .map(|address| address.to_string()),
                    running: app.view().process.is_some(),
                    log: app.log.clone(),
                })
                .collect(),
            nodes: ensemble
                .nodes()
                .iter()
                .map(|node| InfoNode {
                    id: node.id,
                    addr: ensemble.net.client(node.id).to_string(),
                    inside: format!(
                        "{}:{}",
                        ensemble.net.address(node.id),
                        ensemble.net.client_port()
                    ),
                    membership: node.membership,
                    running: ensemble.view(node.id).process.is_some(),
                    leads: leader == Some(node.id),
                    log: node.log_file(),
                    config: node.config_file(),
                })
                .collect(),
        }
    }
}

/// Directs the supervisor's log to a file in the lab directory, because it has no terminal.
fn log_to(home: &Home) -> Result<(), Failure> {
    let file = home.log_file();
    let file = File::create(&file).doing(|| format!("cannot write {}", file.display()))?;
    // Cannot fail by being set twice: a supervisor creates only one lab.
    let _ = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(file)
        .try_init();
    Ok(())
}

/// The supervisor's end of a connection from a command.
#[derive(Debug)]
struct Talk {
    reader: BufReader<OwnedReadHalf>,
    /// Queue of a separate writer task, so that progress messages never block on a slow terminal.
    frames: mpsc::UnboundedSender<Outgoing>,
    /// Completes when the writer task has written all frames.
    flushed: oneshot::Receiver<()>,
}

/// Sender of progress messages to a command. Messages are dropped once the command has
/// disconnected.
#[derive(Clone, Debug)]
pub struct NewsSink(mpsc::UnboundedSender<Outgoing>);

impl NewsSink {
    /// Sends a progress message ahead of the final response.
    pub fn tell(&self, news: News) {
        // Ignore the error: the command may have disconnected.
        let _ = self.0.send(Frame::News(news).into());
    }
}

impl Talk {
    fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        let (frames, outgoing) = mpsc::unbounded_channel();
        let (done, flushed) = oneshot::channel();
        tokio::spawn(write_frames(writer, outgoing, done));
        Self {
            reader: BufReader::new(reader),
            frames,
            flushed,
        }
    }

    fn news(&self) -> NewsSink {
        NewsSink(self.frames.clone())
    }

    /// Reads the request. Returns `None` at end of file, or after responding to an invalid request.
    async fn request(&mut self) -> Option<Request> {
        let mut line = String::new();
        let count = self.reader.read_line(&mut line).await.unwrap_or(0);
        if count == 0 {
            return None;
        }
        match serde_json::from_str(&line) {
            Ok(request) => Some(request),
            Err(error) => {
                let failure = Failure::usage(format!("invalid request: {error}")).hint(
                    "the lab may have been started by another version of zklab; stop it \
                        with `zklab down`",
                );
                let _ = self.frames.send(Frame::Failed(failure).into());
                None
            }
        }
    }

    /// Waits until the command closes its end of the connection.
    async fn hung_up(&mut self) {
        let mut rest = [0; 64];
        while matches!(self.reader.read(&mut rest).await, Ok(count) if count > 0) {}
    }

    /// Sends the final response and waits up to 1 s for it to be written.
    async fn finish<T: Serialize>(self, result: Result<T, Failure>) {
        drop(self.finish_and_keep(result).await);
    }

    /// Like [`Self::finish`], but returns the read half, so that the caller can detect a
    /// disconnect.
    async fn finish_and_keep<T: Serialize>(
        self,
        result: Result<T, Failure>,
    ) -> BufReader<OwnedReadHalf> {
        let frame = match result.and_then(|value| {
            serde_json::to_value(value).doing(|| "cannot write the result".to_owned())
        }) {
            Ok(value) => Frame::Done(value),
            Err(failure) => Frame::Failed(failure),
        };
        let Self {
            reader,
            frames,
            flushed,
        } = self;
        let _ = frames.send(frame.into());
        // Stop the writer explicitly, because progress sinks may still hold senders.
        let _ = frames.send(Outgoing::End);
        let _ = tokio::time::timeout(Duration::from_secs(1), flushed).await;
        reader
    }

    /// Runs `work` and sends its result like [`Self::finish`], but cancels it if the command
    /// disconnects.
    async fn finish_unless_gone<T: Serialize>(
        mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) {
        let done = tokio::select! {
            done = work => done,
            () = self.hung_up() => return,
        };
        self.finish(done).await;
    }

    /// Sends raw bytes and waits until they are written. Returns the emptied buffer, or `None` if
    /// the command has disconnected.
    async fn bytes(&self, bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (tell, told) = oneshot::channel();
        self.frames.send(Outgoing::Bytes(bytes, tell)).ok()?;
        let mut buffer = told.await.ok()?;
        buffer.clear();
        Some(buffer)
    }

    async fn tell_events(mut self, ensemble: &Ensemble, follow: bool) {
        let mut news = ensemble.journal.subscribe();
        let mut seen = 0;
        loop {
            news.mark_unchanged();
            for event in ensemble.journal.after(seen) {
                seen = event.seq;
                if self.frames.send(Frame::Event(event).into()).is_err() {
                    return;
                }
            }
            if !follow {
                return self.finish(Ok(seen)).await;
            }
            tokio::select! {
                changed = news.changed() => if changed.is_err() { return },
                () = self.hung_up() => return,
            }
        }
    }
}

/// Item in a connection's write queue.
#[derive(Debug)]
enum Outgoing {
    /// A frame, written as one JSON line.
    Frame(Box<Frame>),
    /// Raw bytes, preceded by a line with their length. The buffer is returned through the channel
    /// once it is written.
    Bytes(Vec<u8>, oneshot::Sender<Vec<u8>>),
    /// Stops the writer task.
    End,
}

impl From<Frame> for Outgoing {
    fn from(frame: Frame) -> Self {
        Self::Frame(Box::new(frame))
    }
}

async fn write_frames(
    mut writer: OwnedWriteHalf,
    mut frames: mpsc::UnboundedReceiver<Outgoing>,
    done: oneshot::Sender<()>,
) {
    while let Some(outgoing) = frames.recv().await {
        let (frame, bytes) = match outgoing {
            Outgoing::Frame(frame) => (*frame, None),
            Outgoing::Bytes(bytes, told) => (Frame::Bytes(bytes.len()), Some((bytes, told))),
            Outgoing::End => break,
        };
        let Ok(mut line) = serde_json::to_vec(&frame) else {
            continue;
        };
        line.push(b'\n');
        if writer.write_all(&line).await.is_err() {
            break;
        }
        if let Some((bytes, told)) = bytes {
            if writer.write_all(&bytes).await.is_err() {
                break;
            }
            // Ignore the error: the sending task may have been cancelled.
            let _ = told.send(bytes);
        }
    }
    // Ignore the error: no task may be waiting for the flush.
    let _ = done.send(());
}
