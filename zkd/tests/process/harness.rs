//! Test harness: runs servers as child processes and captures their event feeds and server logs.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use zkd::event::{FeedLine, PeerEvent, ServerState};

use crate::client::Client;

/// Timeout of every wait in these tests. Only a failing test reaches it.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeouts of an ensemble, as in ZooKeeper's sample configuration.
pub(crate) const ENSEMBLE_TIMEOUTS: &str = "initLimit=10\nsyncLimit=5\n";
/// Shortest stall of the host that explains an interrupted step.
const STALL_MIN: Duration = Duration::from_millis(100);
/// Client port of every server. The ports are not ZooKeeper's usual ones, because a server that
/// listens on those on all addresses may be running beside the tests.
pub(crate) const CLIENT_PORT: u16 = 12_181;
/// Quorum port of every server.
pub(crate) const QUORUM_PORT: u16 = 12_888;
/// Election port of every server.
pub(crate) const ELECTION_PORT: u16 = 13_888;
/// Port of every admin server.
pub(crate) const ADMIN_PORT: u16 = 18_080;
/// Port that the harness binds on each loopback address to reserve that address.
const RESERVED_PORT: u16 = 20_999;
/// Start of the ports for [`Address::exclusive_ports`]. All are below the ephemeral port range.
const FIRST_EXCLUSIVE_PORT: u16 = 23_000;
/// Line that the harness writes to an event feed to stop the thread that reads it.
const STOP_READING: &str = "stop reading";

/// Runs a step that a stall of the host can spoil, such as one with a short session. If the step
/// returns `None`, it is repeated after a measured stall, and otherwise the test fails.
pub(crate) fn until_uninterrupted<T>(mut step: impl FnMut() -> Option<T>) -> T {
    retry(|| {
        let (stop, stopped) = channel();
        let monitor = std::thread::spawn(move || longest_stall(&stopped));
        let result = step();
        drop(stop);
        if result.is_none() {
            let stall = monitor.join().unwrap();
            assert!(
                stall >= STALL_MIN,
                "the step was interrupted, but the host stalled for only {stall:?}"
            );
            eprintln!("repeating a step after a host stall of {stall:?}");
        }
        result
    })
}

/// Returns the longest time that a short sleep and an fsync take until the channel closes.
fn longest_stall(stopped: &Receiver<()>) -> Duration {
    let (mut longest, mut last) = (Duration::ZERO, Instant::now());
    let mut file = tempfile::tempfile().unwrap();
    loop {
        let waited = stopped.recv_timeout(Duration::from_millis(10));
        file.write_all(b"x").unwrap();
        file.sync_data().unwrap();
        longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
        if waited != Err(RecvTimeoutError::Timeout) {
            return longest;
        }
    }
}

/// Repeats a step until it returns `Some`, for steps that a correct server may reject for a while.
pub(crate) fn retry<T>(mut step: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(result) = step() {
            return result;
        }
        assert!(Instant::now() < deadline, "every attempt was interrupted");
    }
}

/// A loopback address that is reserved for one test until this value is dropped.
pub(crate) struct Address {
    pub(crate) host: String,
    /// Two ports that no other test uses on any address, for servers that bind the wildcard.
    pub(crate) exclusive_ports: [u16; 2],
    _reserved: TcpListener,
}

impl Address {
    pub(crate) fn new() -> Self {
        // Avoids reusing a just-released address: a child that is being spawned may still hold its
        // sockets.
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let start = std::process::id() as usize * 61;
        for _ in 0..2500 {
            let n = (start + NEXT.fetch_add(1, Ordering::Relaxed)) % 2500;
            let host = format!("127.0.{}.{}", 50 + n / 250, 1 + n % 250);
            if let Ok(reserved) = TcpListener::bind((host.as_str(), RESERVED_PORT)) {
                let port = FIRST_EXCLUSIVE_PORT + 2 * u16::try_from(n).unwrap();
                return Self {
                    host,
                    exclusive_ports: [port, port + 1],
                    _reserved: reserved,
                };
            }
        }
        panic!("2500 loopback addresses are all in use");
    }

    pub(crate) fn client(&self) -> String {
        format!("{}:{CLIENT_PORT}", self.host)
    }
}

/// A server's directory, configuration and process.
pub(crate) struct Node {
    /// Declared first, so that the process is killed before its address and directory are released.
    process: Option<Process>,
    pub(crate) address: Address,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) args: Vec<String>,
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
}

struct Process {
    child: Child,
    feed: Option<EventFeed>,
    log: Arc<ServerLog>,
}

struct EventFeed {
    fifo: PathBuf,
    events: Receiver<PeerEvent>,
}

/// Everything that the process has written to stderr so far.
#[derive(Default)]
struct ServerLog {
    /// The captured text, and whether stderr has been closed.
    text: Mutex<(String, bool)>,
    changed: Condvar,
}

impl Node {
    /// Creates a standalone server with extra configuration lines.
    pub(crate) fn standalone(extra: &str) -> Self {
        let address = Address::new();
        let config = format!(
            "clientPort={CLIENT_PORT}\nclientPortAddress={}\n{extra}",
            address.host
        );
        Self::new(address, &config)
    }

    /// Creates a server with the given configuration, plus `dataDir`, `tickTime` and the
    /// four-letter word whitelist.
    pub(crate) fn new(address: Address, config: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = Self {
            address,
            dir,
            args: Vec::new(),
            environment: Vec::new(),
            process: None,
        };
        node.configure(config);
        fs::create_dir(node.data_dir()).unwrap();
        node
    }

    pub(crate) fn configure(&self, config: &str) {
        let data = self.data_dir();
        let tick = if config.contains("tickTime=") {
            ""
        } else {
            "tickTime=2000\n"
        };
        let text = format!(
            "{tick}dataDir={}\n4lw.commands.whitelist=*\n{config}\n",
            data.display()
        );
        fs::write(self.config_file(), text).unwrap();
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.dir.path().join("zoo.cfg")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn version_dir(&self) -> PathBuf {
        self.data_dir().join("version-2")
    }

    /// Returns the data files whose names start with `prefix`, oldest first.
    pub(crate) fn files(&self, prefix: &str) -> Vec<PathBuf> {
        let mut files: Vec<PathBuf> = fs::read_dir(self.version_dir())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| {
                path.file_name()
                    .unwrap()
                    .to_str()
                    .unwrap()
                    .starts_with(prefix)
            })
            .collect();
        files.sort_by_key(|path| {
            let name = path.file_name().unwrap().to_str().unwrap();
            i64::from_str_radix(&name[prefix.len()..], 16).unwrap_or(i64::MAX)
        });
        files
    }

    fn command(&self, fifo: &Path) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
        let is_container = self.environment.iter().any(|it| it.0 == "ZOO_CONF_DIR");
        command
            .arg("serve")
            .args((!is_container).then(|| self.config_file()))
            .arg("--events")
            .arg(fifo)
            .args(&self.args)
            .envs(self.environment.clone())
            .current_dir(self.dir.path())
            .env_remove("ZKD_LOG");
        command
    }

    /// Starts the process.
    pub(crate) fn spawn(&mut self) {
        self.process = None;
        let fifo = self.dir.path().join("events");
        let _ = fs::remove_file(&fifo);
        let feed = EventFeed::open(fifo.clone());
        let mut command = self.command(&fifo);
        self.process = Some(Process::spawn(&mut command, Some(feed)));
    }

    /// Starts the process through a shell that applies `redirections` to its standard streams.
    pub(crate) fn spawn_redirected(&mut self, redirections: &str) {
        self.spawn_in_shell(":", redirections);
    }

    /// Starts the process through a shell that first runs `setup`, such as `umask` or `ulimit`.
    pub(crate) fn spawn_after(&mut self, setup: &str) {
        self.spawn_in_shell(setup, "");
    }

    fn spawn_in_shell(&mut self, setup: &str, redirections: &str) {
        self.process = None;
        let fifo = self.dir.path().join("events");
        let _ = fs::remove_file(&fifo);
        let feed = EventFeed::open(fifo.clone());
        let mut command = Command::new("/bin/sh");
        command
            .arg("-c")
            .arg(format!(
                "{setup} && exec \"$0\" serve \"$1\" --events \"$2\" {redirections}"
            ))
            .arg(env!("CARGO_BIN_EXE_zkd"))
            .arg(self.config_file())
            .arg(&fifo)
            .env_remove("ZKD_LOG");
        self.process = Some(Process::spawn(&mut command, Some(feed)));
    }

    /// Starts the process and waits until it serves.
    pub(crate) fn start(&mut self) -> ServerState {
        self.spawn();
        self.await_serving()
    }

    /// Starts the process, waits for it to exit, and returns its exit code and server log.
    pub(crate) fn run_to_exit(&mut self) -> (Option<i32>, String) {
        self.spawn();
        let code = self.await_exit().code();
        (code, self.log())
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the server was started")
    }

    pub(crate) fn pid(&self) -> Pid {
        let process = self.process.as_ref().expect("the server was started");
        Pid::from_raw(process.child.id().cast_signed())
    }

    /// Waits for the next event for which `wanted` returns `Some`. Earlier events are discarded.
    pub(crate) fn await_event<T>(&mut self, mut wanted: impl FnMut(&PeerEvent) -> Option<T>) -> T {
        let process = self.process();
        let feed = process.feed.as_ref().expect("the event feed was closed");
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match feed
                .events
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            {
                Ok(event) => {
                    if let Some(found) = wanted(&event) {
                        return found;
                    }
                }
                Err(error) => {
                    let cause = if error == RecvTimeoutError::Timeout {
                        "did not arrive in time"
                    } else {
                        "cannot arrive, because the feed is closed"
                    };
                    panic!("the event {cause}; server log:\n{}", process.log.text());
                }
            }
        }
    }

    pub(crate) fn await_serving(&mut self) -> ServerState {
        self.await_event(|event| match event {
            PeerEvent::Serving { state, .. } => Some(*state),
            _ => None,
        })
    }

    /// Returns true if a matching event has already arrived. Earlier events are discarded.
    pub(crate) fn has_emitted(&mut self, mut wanted: impl FnMut(&PeerEvent) -> bool) -> bool {
        let feed = self
            .process()
            .feed
            .as_ref()
            .expect("the event feed was closed");
        feed.events.try_iter().any(|event| wanted(&event))
    }

    /// Stops reading the event feed, and waits until the FIFO has no reader.
    pub(crate) fn close_feed(&mut self) {
        let feed = self.process().feed.take().expect("the event feed is open");
        let stop_line = format!("{STOP_READING}\n");
        let mut writer = feed.open_for_writing().unwrap();
        writer.write_all(stop_line.as_bytes()).unwrap();
        // The write end of a FIFO reports POLLERR once the last reader has closed it.
        let mut polled = [PollFd::new(writer.as_fd(), PollFlags::empty())];
        let timeout = PollTimeout::try_from(WAIT_TIMEOUT).unwrap();
        assert_eq!(nix::poll::poll(&mut polled, timeout), Ok(1));
    }

    /// Waits for a server log line that contains `text`, and returns it.
    pub(crate) fn await_log(&mut self, text: &str) -> String {
        self.process().log.wait_for(text)
    }

    /// Returns the number of server threads with this name.
    pub(crate) fn threads_named(&self, name: &str) -> usize {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        tasks
            .filter(|task| {
                let comm = task.as_ref().unwrap().path().join("comm");
                fs::read_to_string(comm).is_ok_and(|found| found.trim_end() == name)
            })
            .count()
    }

    pub(crate) fn log(&self) -> String {
        let process = self.process.as_ref().expect("the server was started");
        process.log.text()
    }

    /// Sends a signal. After SIGSTOP, waits until all threads have stopped: the others keep running
    /// until the thread that receives the signal is scheduled.
    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
        if signal == Signal::SIGSTOP {
            let status = waitpid(self.pid(), Some(WaitPidFlag::WUNTRACED));
            assert_eq!(status, Ok(WaitStatus::Stopped(self.pid(), signal)));
        }
    }

    pub(crate) fn await_exit(&mut self) -> ExitStatus {
        let process = self.process();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        // stderr closes when the process exits, which allows a timed wait without polling.
        process.log.wait_for_end(deadline);
        process.child.wait().unwrap()
    }

    /// Sends SIGTERM, waits for the process to exit, and returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::SIGTERM);
        self.await_exit().code()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.await_exit();
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(&self.address.client()).expect("failed to connect to the server")
    }

    /// Opens a short session, and retries if the session expires during the handshake.
    pub(crate) fn connect_short(&self, timeout_ms: i32) -> Client {
        until_uninterrupted(|| {
            let client = Client::connect_with(&self.address.client(), timeout_ms).ok()?;
            (client.timeout_ms > 0).then_some(client)
        })
    }

    /// Sends a four-letter word and returns the response.
    pub(crate) fn four_letter(&self, four_letter: &str) -> String {
        let mut stream = std::net::TcpStream::connect(self.address.client()).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(four_letter.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Returns the value of `zk_<name>` in the `mntr` response.
    pub(crate) fn metric(&self, name: &str) -> Option<String> {
        let text = self.four_letter("mntr");
        text.lines().find_map(|line| {
            let (key, value) = line.split_once('\t')?;
            (key == format!("zk_{name}")).then(|| value.to_owned())
        })
    }
}

impl Process {
    fn spawn(command: &mut Command, feed: Option<EventFeed>) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = child.stderr.take().unwrap();
        let log = Arc::new(ServerLog::default());
        let writing = Arc::clone(&log);
        std::thread::spawn(move || writing.capture(stderr));
        Self { child, feed, log }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Kills a server that the test left running. Errors mean that it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl EventFeed {
    /// Creates the FIFO and starts a thread that reads it. The read end is open before the server
    /// starts.
    fn open(fifo: PathBuf) -> Self {
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let reading = fs::OpenOptions::new()
            .read(true)
            .custom_flags(OFlag::O_NONBLOCK.bits())
            .open(&fifo)
            .unwrap();
        let (sender, events) = channel();
        std::thread::spawn(move || {
            // Blocks until the first writer, which a plain read would not.
            let mut polled = [PollFd::new(reading.as_fd(), PollFlags::POLLIN)];
            nix::poll::poll(&mut polled, PollTimeout::NONE).unwrap();
            let flags = OFlag::empty();
            nix::fcntl::fcntl(reading.as_fd(), nix::fcntl::FcntlArg::F_SETFL(flags)).unwrap();
            for line in BufReader::new(reading).lines() {
                let Ok(line) = line else { return };
                if line == STOP_READING {
                    return;
                }
                let line: FeedLine = serde_json::from_str(&line)
                    .unwrap_or_else(|error| panic!("invalid event feed line {line:?}: {error}"));
                if sender.send(line.event).is_err() {
                    return;
                }
            }
        });
        Self { fifo, events }
    }

    /// Opens the write end of the FIFO. Fails if the FIFO has no reader.
    fn open_for_writing(&self) -> std::io::Result<fs::File> {
        fs::OpenOptions::new()
            .write(true)
            .custom_flags(OFlag::O_NONBLOCK.bits())
            .open(&self.fifo)
    }
}

impl Drop for EventFeed {
    fn drop(&mut self) {
        // Unblocks the reader thread if the server never opened the FIFO.
        let _ = self.open_for_writing();
    }
}

impl ServerLog {
    fn capture(&self, stderr: impl Read) {
        let mut stderr = BufReader::new(stderr);
        let mut line = Vec::new();
        while matches!(stderr.read_until(b'\n', &mut line), Ok(count) if count > 0) {
            self.text.lock().unwrap().0 += &String::from_utf8_lossy(&line);
            line.clear();
            self.changed.notify_all();
        }
        self.text.lock().unwrap().1 = true;
        self.changed.notify_all();
    }

    fn text(&self) -> String {
        self.text.lock().unwrap().0.clone()
    }

    fn wait_for(&self, wanted: &str) -> String {
        let found = |text: &str| {
            text.lines()
                .find(|line| line.contains(wanted))
                .map(str::to_owned)
        };
        let state = self.text.lock().unwrap();
        let waiting = |state: &mut (String, bool)| !state.1 && found(&state.0).is_none();
        let (state, _) = self
            .changed
            .wait_timeout_while(state, WAIT_TIMEOUT, waiting)
            .unwrap();
        let text = state.0.clone();
        drop(state);
        found(&text).unwrap_or_else(|| panic!("no line with {wanted:?} in the log:\n{text}"))
    }

    fn wait_for_end(&self, deadline: Instant) {
        let state = self.text.lock().unwrap();
        let remaining = deadline.saturating_duration_since(Instant::now());
        let (state, _) = self
            .changed
            .wait_timeout_while(state, remaining, |state| !state.1)
            .unwrap();
        let (text, ended) = state.clone();
        drop(state);
        assert!(ended, "the process did not exit; server log:\n{text}");
    }
}

/// An ensemble of servers with ids 1, 2, …, each on its own loopback address.
pub(crate) struct Ensemble {
    pub(crate) nodes: Vec<Node>,
}

impl Ensemble {
    /// Configures `count` voters without starting them.
    pub(crate) fn new(count: usize, extra: &str) -> Self {
        let addresses: Vec<Address> = (0..count).map(|_| Address::new()).collect();
        let members: String = addresses
            .iter()
            .zip(1..)
            .map(|(address, id)| {
                let host = &address.host;
                format!(
                    "server.{id}={host}:{QUORUM_PORT}:{ELECTION_PORT}:participant;{host}:{CLIENT_PORT}\n"
                )
            })
            .collect();
        let config = format!("{ENSEMBLE_TIMEOUTS}{extra}\n{members}");
        let nodes = addresses.into_iter().zip(1..).map(|(address, id)| {
            let node = Node::new(address, &config);
            fs::write(node.data_dir().join("myid"), format!("{id}\n")).unwrap();
            node
        });
        Self {
            nodes: nodes.collect(),
        }
    }

    /// Creates and starts `count` voters, and waits until all of them serve clients.
    pub(crate) fn start(count: usize, extra: &str) -> Self {
        let mut ensemble = Self::new(count, extra);
        ensemble.start_all();
        ensemble
    }

    /// Starts all servers, none of which may be running, and waits until they serve clients.
    pub(crate) fn start_all(&mut self) {
        for node in &mut self.nodes {
            node.spawn();
        }
        for node in &mut self.nodes {
            node.await_serving();
        }
    }

    /// Kills the leader of a three-server ensemble, and asserts that the survivors keep its writes
    /// and accept new ones.
    pub(crate) fn assert_survives_failover(&mut self) {
        let leader = self.leader();
        self.nodes[leader].connect().create("/before", b"1");
        self.nodes[leader].kill();
        let other = (leader + 1) % 3;
        self.nodes[other].await_serving();
        let mut client = self.nodes[other].connect();
        client.sync("/before");
        assert!(client.get("/before").is_some());
        assert_eq!(client.create("/after", b"2").err, 0);
    }

    /// Returns the index of the server whose `srvr` response reports it as the leader.
    pub(crate) fn leader(&self) -> usize {
        let leads = |node: &Node| node.four_letter("srvr").contains("Mode: leader");
        self.nodes
            .iter()
            .position(leads)
            .expect("an ensemble that serves has a leader")
    }
}
