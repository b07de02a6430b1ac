//! Labs for Rust tests: start an ensemble, connect your code to it, and inject faults.
//!
//! A [`TestLab`] runs the `zklab` program: the one that the variable `ZKLAB` names, or else the one
//! on the `PATH`. Its methods block, and each corresponds to the command of the same name. The lab
//! is torn down when it is dropped, and also if the test process is killed.
//!
//! The crate `zklab-testing` has these items without the lab and the server, so it compiles much
//! faster. `zklab::testing` is the same module.
//!
//! ```no_run
//! use zklab_testing::{Select, TestLab};
//! # fn place_order(_hosts: &str) {}
//!
//! let lab = TestLab::start(&["--nodes", "3"])?;
//! lab.drop_response(Select::requests("create", "/orders/*"))?;
//! place_order(lab.hosts());
//! // Fails if no request matched, because the test would then have proved nothing.
//! lab.finish()?;
//! # Ok::<(), zklab_base::error::LabError>(())
//! ```

mod select;

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use zklab_base::error::{ErrorContext as _, Exit, LabError};

pub use self::select::Select;

/// Ensemble that belongs to one test.
///
/// Every method fails with the error and the exit status of its `zklab` command.
#[derive(Debug)]
pub struct TestLab {
    program: OsString,
    name: String,
    hosts: String,
    /// Ids of the faults that must have fired when the test finishes.
    faults_required_to_fire: Mutex<Vec<String>>,
}

/// Id of a fault that is aimed at clients.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FaultId {
    id: String,
}

/// Session of a client of the lab.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ClientSession {
    /// Session id in hexadecimal, as [`Select::session`] takes it.
    pub id: String,
    /// Name of the application, or `clients` for a client that the lab did not start. It is
    /// empty if the session does not use the relay.
    #[serde(deserialize_with = "null_as_default")]
    pub app: String,
    /// Node to which the session is connected, if any.
    pub server: Option<String>,
    /// Negotiated session timeout, or 0 if it is unknown.
    #[serde(deserialize_with = "null_as_default")]
    pub timeout_ms: u64,
    /// Paths of the session's ephemeral znodes.
    pub ephemerals: Vec<String>,
}

fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Kind of message that [`TestLab::delay`] delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// A client's request.
    Request,
    /// The response to a request.
    Response,
    /// A watch event. Select events with [`Select::events`].
    Event,
}

/// Entry of `zklab rules`.
#[derive(Debug, Deserialize)]
struct RuleCount {
    id: String,
    fault: String,
    fired: u64,
}

impl TestLab {
    /// Starts a lab with these options of `zklab up`, and waits until it is serving. The lab has 3
    /// nodes unless the options include `--nodes`.
    pub fn start(options: &[&str]) -> Result<Self, LabError> {
        let program = std::env::var_os("ZKLAB").unwrap_or_else(|| "zklab".into());
        Self::start_with_program(program, options)
    }

    /// Like [`Self::start`], but runs this `zklab` program.
    pub fn start_with_program(
        program: impl Into<OsString>,
        options: &[&str],
    ) -> Result<Self, LabError> {
        static NEXT_NUMBER: AtomicU32 = AtomicU32::new(1);
        let pid = std::process::id().to_string();
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut lab = Self {
            program: program.into(),
            name: format!("rust-{pid}-{number}"),
            hosts: String::new(),
            faults_required_to_fire: Mutex::default(),
        };

        let mut up = vec!["up", "--relay", "--owner", &pid];
        // zkd would otherwise hide a short election from most clients, which Apache does not.
        up.extend(["--set", "leaderGapMaxMs=0"]);
        let sets_nodes = |option: &&str| option.starts_with("--nodes") || option.starts_with("-n");
        if !options.iter().any(sets_nodes) {
            up.extend(["--nodes", "3"]);
        }
        up.extend(options);

        lab.run(&up)?;
        lab.hosts = lab.query("env", "ZK_HOSTS")?;
        Ok(lab)
    }

    /// Returns the connect string for the code under test.
    #[must_use]
    pub fn hosts(&self) -> &str {
        &self.hosts
    }

    /// Returns the lab's name, for `zklab --lab NAME`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Closes the connection instead of forwarding the selected request.
    pub fn drop_request(&self, select: Select) -> Result<FaultId, LabError> {
        self.inject(&["drop-request"], &select)
    }

    /// Lets the server apply the selected request, discards its response and closes the connection.
    pub fn drop_response(&self, select: Select) -> Result<FaultId, LabError> {
        self.inject(&["drop-response"], &select)
    }

    /// Delays the selected message, and the later ones on its connection.
    pub fn delay(
        &self,
        kind: MessageKind,
        delay: Duration,
        select: Select,
    ) -> Result<FaultId, LabError> {
        let kind = match kind {
            MessageKind::Request => "request",
            MessageKind::Response => "response",
            MessageKind::Event => "event",
        };
        let delay = format!("{}ms", delay.as_millis());
        self.inject(&["delay", kind, &delay], &select)
    }

    /// Disconnects the selected clients: now, or after the response to the selected request.
    pub fn disconnect(&self, select: Select) -> Result<FaultId, LabError> {
        self.inject(&["disconnect"], &select)
    }

    /// Expires the selected sessions: now, or after the response to the selected request.
    pub fn expire(&self, select: Select) -> Result<FaultId, LabError> {
        let all = select.is_all().then_some("--all");
        self.inject(&[&["expire"], all.as_slice()].concat(), &select)
    }

    /// Pauses the process of the selected session until the session has expired. The lab must have
    /// started the process (`--app`).
    pub fn pause_client(&self, select: Select) -> Result<FaultId, LabError> {
        self.inject(&["pause-client"], &select)
    }

    /// Sends the next connection of the selected client to `node`, such as `n2` or `leader`.
    pub fn route(&self, node: &str, select: Select) -> Result<FaultId, LabError> {
        self.inject(&["route", node], &select)
    }

    /// Returns how often a fault has fired.
    pub fn fired(&self, fault: &FaultId) -> Result<u64, LabError> {
        let rules = self.rules()?;
        let rule = rules.iter().find(|rule| rule.id == fault.id);
        Ok(rule.map_or(0, |rule| rule.fired))
    }

    /// Removes a fault, and no longer requires it to have fired.
    pub fn cancel(&self, fault: &FaultId) -> Result<(), LabError> {
        self.faults_required_to_fire().retain(|id| *id != fault.id);
        match self.run(&["heal", &fault.id]) {
            // A fault that is used up no longer exists.
            Err(_) if self.fired(fault)? > 0 => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the sessions of the lab's clients.
    pub fn sessions(&self) -> Result<Vec<ClientSession>, LabError> {
        self.query("sessions", "sessions")
    }

    /// Kills the leader, which disconnects all clients, and returns when a new one acknowledges writes.
    pub fn kill_leader(&self) -> Result<(), LabError> {
        self.run(&["kill-leader"]).map(drop)
    }

    /// Kills nodes, given as names or as a role: `n1,n2`, `majority`.
    pub fn kill(&self, nodes: &str) -> Result<(), LabError> {
        self.run(&["kill", nodes]).map(drop)
    }

    /// Removes all faults, restarts the nodes that are down, and waits until every voter serves.
    pub fn heal(&self) -> Result<(), LabError> {
        self.run(&["heal", "--wait"]).map(drop)
    }

    /// Runs any `zklab` command on this lab, with `--json`, and returns its standard output.
    pub fn run(&self, args: &[&str]) -> Result<String, LabError> {
        let output = Command::new(&self.program)
            .args(["--json", "--lab", &self.name])
            .args(args)
            .stdin(Stdio::null())
            .output()
            .doing(|| format!("failed to run {}", self.program.display()))
            .map_err(|error| error.hint("put zklab on the PATH, or set ZKLAB to its path"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let exit = output.status.code().and_then(Exit::from_code);
        let mut texts = [&output.stderr, &output.stdout].into_iter();
        let text = texts.find(|text| !text.is_empty());
        let text = String::from_utf8_lossy(text.map_or(&[], Vec::as_slice));
        let cause = format!("`zklab {}` failed: {}", args.join(" "), text.trim());
        Err(LabError::new(exit.unwrap_or(Exit::Environment), cause))
    }

    /// Tears the lab down. Fails with [`Exit::Missed`] if a fault aimed at clients never fired.
    pub fn finish(self) -> Result<(), LabError> {
        let expected = self.faults_required_to_fire().clone();
        let rules = self.rules()?.into_iter();
        let unfired = rules.filter(|rule| rule.fired == 0 && expected.contains(&rule.id));
        let unfired: Vec<String> = unfired.map(|rule| rule.fault).collect();
        if unfired.is_empty() {
            return Ok(());
        }
        let cause = format!("these faults never fired: {}", unfired.join("; "));
        Err(LabError::new(Exit::Missed, cause)
            .hint("compare them with the requests in `zklab trace --no-follow`"))
    }

    fn inject(&self, command: &[&str], select: &Select) -> Result<FaultId, LabError> {
        let args: Vec<&str> = command.iter().copied().chain(select.args()).collect();
        let fault: FaultId = serde_json::from_str(&self.run(&args)?)
            .doing(|| format!("invalid output of `zklab {}`", args.join(" ")))?;
        self.faults_required_to_fire().push(fault.id.clone());
        Ok(fault)
    }

    fn rules(&self) -> Result<Vec<RuleCount>, LabError> {
        self.query("rules", "rules")
    }

    /// Runs a command and returns one field of its output.
    fn query<T: DeserializeOwned>(&self, command: &str, field: &str) -> Result<T, LabError> {
        serde_json::from_str::<serde_json::Value>(&self.run(&[command])?)
            .and_then(|output| T::deserialize(&output[field]))
            .doing(|| format!("invalid output of `zklab {command}`"))
    }

    fn faults_required_to_fire(&self) -> MutexGuard<'_, Vec<String>> {
        self.faults_required_to_fire
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TestLab {
    fn drop(&mut self) {
        // If this fails, the lab ends with the process.
        let _ = self.run(&["down", "--if-up"]);
    }
}
