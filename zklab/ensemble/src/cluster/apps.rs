//! User applications that run inside a lab. Like a node, each has its own address and a
//! link to every server and application, so that its behavior under network faults can be tested.
//!
//! Applications have no vote, no role and no data managed by the lab, and their exit is not a
//! server failure. In a lab without links, applications use the host's network.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_base::event::{EventSource, FaultKind, LabEventKind};
use zklab_base::exit_reason::ExitReason;
use zklab_base::id::NodeId;

use super::select::{HOST_CLIENTS_SELECTOR, is_node_selector};
use super::status::AppStatus;
use super::target::{Target, network_slot};
use super::{Ensemble, ProcessExit};
use crate::node::process;
use crate::node::process::ProcessHandle;
use crate::node::tls::{self, ClientFiles};

/// Interval at which the applications' new ports are made reachable from the host.
const PORT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of applications, limited by the available addresses.
const APPS_MAX: usize = 200;
/// Maximum length of an application name, in bytes.
const NAME_MAX: usize = 40;

/// Definition of an application to run in a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppRequest {
    /// Name of the application.
    pub name: String,
    /// Shell command that starts the application.
    pub command: String,
    /// Working directory of the command.
    pub dir: PathBuf,
    /// Whether the command comes from the command line, so that reports show only its program.
    #[serde(default)]
    pub is_private: bool,
}

impl AppRequest {
    /// Parses `NAME=COMMAND`, such as `web=python3 app.py`. The command will run in the current
    /// directory.
    ///
    /// # Errors
    /// Fails if the text has another form, or the name is invalid or reserved.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, command) = text
            .split_once('=')
            .filter(|(_, command)| !command.trim().is_empty())
            .ok_or_else(|| format!("{text:?} is not of the form NAME=COMMAND"))?;

        let is_valid = name.len() <= NAME_MAX
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_valid {
            return Err(format!(
                "invalid application name {name:?}: use a letter followed by letters, digits, \
                 '-', '_' and '.'"
            ));
        }
        if name == HOST_CLIENTS_SELECTOR || is_node_selector(name) {
            return Err(format!("{name:?} is a reserved name in a lab"));
        }

        Ok(Self {
            name: name.to_owned(),
            command: command.trim().to_owned(),
            dir: std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/")),
            is_private: false,
        })
    }
}

/// Checks that these applications can run in one lab.
///
/// # Errors
/// Fails if two have the same name or address variable, or there are too many.
pub fn check(apps: &[AppRequest]) -> Result<(), LabError> {
    for (index, app) in apps.iter().enumerate() {
        if apps[..index].iter().any(|other| other.name == app.name) {
            let cause = format!("duplicate application name {}", app.name);
            return Err(LabError::usage(cause));
        }
    }

    for (index, app) in apps.iter().enumerate() {
        let (variable, _) = address_variable(&app.name, None);
        let has_variable = |other: &&AppRequest| address_variable(&other.name, None).0 == variable;
        if let Some(other) = apps[..index].iter().find(has_variable) {
            let one = &app.name;
            let other = &other.name;
            let cause = format!("the applications {other} and {one} would share ${variable}");
            return Err(LabError::usage(cause).hint("rename one of them"));
        }
    }

    if apps.len() > APPS_MAX {
        return Err(LabError::usage(format!(
            "a lab supports at most {APPS_MAX} applications"
        )));
    }
    Ok(())
}

/// Returns the name and the value of the environment variable with an application's address. An
/// application without its own address has that of the host.
pub(crate) fn address_variable(app: &str, address: Option<String>) -> (String, String) {
    (
        format!("ZKLAB_ADDR_{}", app.replace(['-', '.'], "_")),
        address.unwrap_or_else(|| Ipv4Addr::LOCALHOST.to_string()),
    )
}

/// Makes the applications' ports reachable from the host, for as long as the lab exists.
pub(crate) async fn forward_ports_periodically(lab: Weak<Ensemble>) {
    while let Some(lab) = lab.upgrade().filter(|lab| lab.net.kind().has_namespaces()) {
        lab.forward_app_ports();
        drop(lab);
        tokio::time::sleep(PORT_CHECK_INTERVAL).await;
    }
}

/// An application in a running lab, with its process state.
#[derive(Debug)]
pub struct App {
    /// The application's definition.
    pub request: AppRequest,
    /// The application's slot in the lab's network.
    pub place: usize,
    /// Path of the file that receives the application's output.
    pub log: PathBuf,
    /// Time after which the lab restarts the application when it exits on its own.
    pub(crate) restart_delay: OnceLock<Duration>,
    state: Mutex<AppState>,
}

/// Process state of an application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppState {
    /// The application's process, if it is running.
    pub process: Option<ProcessHandle>,
    /// How the application's previous process exited.
    pub end: Option<ProcessExit>,
    /// Whether the lab has signalled the process to exit.
    is_stopping: bool,
}

impl App {
    pub(super) fn new(index: usize, request: AppRequest, log: PathBuf) -> Self {
        Self {
            request,
            place: network_slot(index),
            log,
            restart_delay: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// Returns a copy of the application's process state.
    #[must_use]
    pub(crate) fn state_snapshot(&self) -> AppState {
        *self.state()
    }

    /// Appends an error of the lab to the application's output.
    fn log_error(&self, error: impl Display) {
        let log = File::options().append(true).create(true).open(&self.log);
        // Ignore the error: the lab's directory may have just been removed.
        let _ = log.and_then(|mut log| writeln!(log, "zklab: {error}"));
    }

    fn state(&self) -> MutexGuard<'_, AppState> {
        self.state
            .lock()
            .expect("the application state mutex is not poisoned")
    }
}

impl Ensemble {
    /// Returns the application with this name.
    #[must_use]
    pub fn app(&self, name: &str) -> Option<&App> {
        self.apps.iter().find(|app| app.request.name == name)
    }

    /// Returns the network slot of the application with this name, or of the host's clients for
    /// `clients`.
    #[must_use]
    pub(crate) fn client_slot(&self, name: &str) -> Option<usize> {
        let has_slot =
            |target: &Target| *target != Target::HostClients || self.net.links().is_some();
        self.non_node_target(name)
            .filter(has_slot)
            .map(Target::slot)
    }

    /// Returns the name of the node, application or client group in this network slot.
    #[must_use]
    pub(crate) fn slot_name(&self, slot: usize) -> String {
        self.target_name(Target::from_slot(slot))
    }

    /// Returns the environment variables for a program of the user that runs in this network slot.
    pub(crate) fn program_variables(self: &Arc<Self>, slot: usize) -> Vec<(String, String)> {
        let address = |slot| {
            self.net
                .endpoint_address(slot)
                .map(|address| address.to_string())
        };
        let (_, own_address) = address_variable("", address(slot));
        let own = [
            ("ZK_HOSTS", self.addresses_for_programs(true).join(",")),
            ("ZKLAB_LAB", self.spec.name.clone()),
            ("ZKLAB_NODE", self.slot_name(slot)),
            ("ZKLAB_ADDR", own_address),
        ];
        let secure = self.ids().into_iter();
        let secure = Vec::from_iter(secure.filter_map(|id| self.secure_address(id, true)));
        let tls_files = ClientFiles::of_lab(&self.spec.data_dir);

        let apps = self.apps.iter();
        apps.map(|app| address_variable(&app.request.name, address(app.place)))
            .chain(tls::variables(&secure, tls_files.as_ref()))
            .chain(self.super_user_variable())
            .chain(own.map(|(name, value)| (name.to_owned(), value)))
            .collect()
    }

    /// Returns the address of a node's TLS port for clients, inside the lab or on the host.
    pub(crate) fn secure_address(&self, node: NodeId, is_inside: bool) -> Option<String> {
        let mut ports = self.spec.settings.opened_ports().into_iter();
        let (name, inside) = ports.find(|(name, _)| *name == "secure client")?;

        let forwarder = self.net.port_forwarder().filter(|_| !is_inside);
        let mut forwarded = forwarder.iter().flat_map(|ports| ports.node_ports());
        let forwarded = forwarded.find(|port| port.name == name);
        let port = forwarded.map_or(inside, |port| port.host);
        Some(format!("{}:{port}", self.net.address(node)))
    }

    /// Makes the ports on which the applications now listen reachable from the host. A failure is
    /// reported in the application's log.
    fn forward_app_ports(&self) {
        for app in &self.apps {
            for error in self.net.forward_app_ports(app.place) {
                app.log_error(error);
            }
        }
    }

    /// Starts an application unless it is already running. Must be called on the supervisor's main
    /// thread.
    ///
    /// # Errors
    /// Fails if the name is unknown or the shell cannot be started.
    pub(crate) fn start_app(self: &Arc<Self>, name: &str) -> Result<(), LabError> {
        let Some(index) = self.apps.iter().position(|app| app.request.name == name) else {
            return Err(LabError::usage(format!("unknown application {name:?}")));
        };
        let app = &self.apps[index];
        if app.state_snapshot().process.is_some() {
            return Ok(());
        }
        self.check_not_closing()?;

        let variables = self.program_variables(app.place);
        let environment = variables.iter();
        let environment = Vec::from_iter(environment.map(|(name, value)| (&**name, value.clone())));
        let request = &app.request;
        let (child, handle) = process::spawn_app(
            &process::ShellCommand {
                command: &request.command,
                dir: &request.dir,
                log: &app.log,
                lab: &self.spec.data_dir,
            },
            &environment,
            app.place,
            &*self.net,
        )?;

        *app.state() = AppState {
            process: Some(handle),
            is_stopping: false,
            ..app.state_snapshot()
        };
        let kind = LabEventKind::AppStarted {
            app: request.name.clone(),
            pid: handle.pid(),
        };
        self.event_log
            .push(handle.started_us, None, EventSource::Proc, kind);
        self.end_faults_of(
            Target::App(index),
            handle.started_us,
            FaultKind::ends_processes,
        );
        tokio::spawn(Arc::clone(self).monitor_app(index, handle, child));
        Ok(())
    }

    /// Waits for an application to exit, kills its remaining descendants and records the exit.
    /// Then restarts it if the user has asked for that, unless the lab caused the exit.
    async fn monitor_app(self: Arc<Self>, index: usize, handle: ProcessHandle, mut child: Child) {
        let status = child.wait().await;
        if handle.is_group_alive() {
            // Ignore the error: the processes may have just exited.
            let _ = handle.signal(Signal::SIGKILL);
        }

        let at_us = now_us();
        let how = status.map_or(
            ExitReason {
                code: None,
                signal: None,
            },
            ExitReason::from,
        );
        let app = &self.apps[index];
        let expected = {
            let mut state = app.state();
            let expected = state.is_stopping;
            state.end = Some(ProcessExit {
                how,
                expected,
                at_us,
            });
            state.process = None;
            expected
        };

        if let Some(meter) = self.wait_meter.get() {
            meter.on_clients_exited(network_slot(index));
        }

        let kind = LabEventKind::AppEnded {
            app: app.request.name.clone(),
            code: how.code,
            signal: how.signal,
            expected,
        };
        self.event_log.push(at_us, None, EventSource::Proc, kind);
        self.end_faults_of(Target::App(index), at_us, |what| what == FaultKind::Pause);
        self.end_client_pauses(Target::App(index));

        if !expected && let Some(delay) = app.restart_delay.get() {
            tokio::time::sleep(*delay).await;
            // A command may have started and then killed the application meanwhile.
            let last_exit = app.state_snapshot().end;
            if last_exit.is_some_and(|end| end.at_us == at_us)
                && let Err(failure) = self.start_app(&app.request.name)
            {
                app.log_error(failure.cause);
            }
        }
    }

    /// Sends a signal to an application and all its descendants.
    ///
    /// # Errors
    /// Fails if the application is not running.
    pub(crate) fn signal_app(&self, app: &App, signal: Signal) -> Result<(), LabError> {
        let mut state = app.state();
        let name = &app.request.name;
        let process = state.process.ok_or_else(|| {
            LabError::usage(format!("{name} is not running"))
                .hint(format!("`zklab start {name}` starts it"))
        })?;
        state.is_stopping |= !matches!(signal, Signal::SIGSTOP | Signal::SIGCONT);
        process.signal(signal)
    }

    /// Returns the current status of every application. Their ports are then reachable.
    #[must_use]
    pub(crate) fn app_statuses(&self) -> Vec<AppStatus> {
        self.forward_app_ports();
        self.apps.iter().map(|app| self.app_status(app)).collect()
    }

    fn app_status(&self, app: &App) -> AppStatus {
        let view = app.state_snapshot();
        let name = &app.request.name;
        let state = match view.process {
            None => "ended",
            Some(process) if process.is_stopped() => "paused",
            Some(_) => "running",
        };

        let touches_app = |link: &String| link.split('>').any(|end| end == name);
        let mut faults = self.active_faults();
        let own = self.effects_on(Target::from_slot(app.place), |_| true);
        faults.retain(|fault| {
            fault.links.iter().any(touches_app) || own.iter().any(|(id, _)| *id == fault.id)
        });

        let ended = view.end.filter(|_| view.process.is_none());
        AppStatus {
            name: name.clone(),
            state: state.to_owned(),
            addr: self
                .net
                .endpoint_address(app.place)
                .map(|address| address.to_string()),
            up_ms: view
                .process
                .map(|process| now_us().saturating_sub(process.started_us) / 1000),
            pid: view.process.map(ProcessHandle::pid),
            faults: faults
                .iter()
                .map(super::faults::Fault::table_label)
                .collect(),
            note: ended.map(|end| {
                let seconds = now_us().saturating_sub(end.at_us) / 1_000_000;
                format!("{} {seconds} s ago; `zklab logs {name}`", end.how)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_reserved_and_duplicate_names() {
        let app = AppRequest::parse("web=FOO=1 python3 app.py ").unwrap();
        assert_eq!(
            (app.name.as_str(), app.command.as_str()),
            ("web", "FOO=1 python3 app.py")
        );
        for invalid in [
            "web",
            "web=",
            "=x",
            "n1=x",
            "leader=x",
            "all=x",
            "clients=x",
            "a b=x",
            "1=x",
            "a/b=x",
        ] {
            assert!(AppRequest::parse(invalid).is_err(), "{invalid}");
        }
        let similar = ["a-b=x", "a.b=x"].map(|text| AppRequest::parse(text).unwrap());
        assert!(
            check(&similar)
                .unwrap_err()
                .cause
                .contains("ZKLAB_ADDR_a_b")
        );
        assert!(check(std::slice::from_ref(&app)).is_ok() && check(&[app.clone(), app]).is_err());
    }
}
