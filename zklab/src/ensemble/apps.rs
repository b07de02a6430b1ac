//! Applications of the user's that live in a lab as nodes do: each has a network of its own and a link to every server, so
//! that what it does when one of them is far away can be seen.
//!
//! They are no servers: they have no vote, no data of the lab's and no role, and their end is nobody's failure but their
//! own. Where nodes have no network of their own, applications share that of the machine.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use tokio::time::Instant;

use super::select::is_node_word;
use super::{End, Ensemble};
use crate::clock::now_us;
use crate::event::{LabEventKind, Source};
use crate::failure::{Exit, Failure};
use crate::id::NodeId;
use crate::net::matrix::{CLIENTS, GUESTS};
use crate::node::process::{self, Ended, Handle};

/// What all clients that come from this machine are called together.
pub const CLIENTS_WORD: &str = "clients";
/// So many applications have addresses.
const APPS_MAX: usize = 200;
/// The longest name.
const NAME_MAX: usize = 40;

/// An application as it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppRequest {
    /// Its name.
    pub name: String,
    /// What a shell is told to do.
    pub command: String,
    /// Where.
    pub dir: PathBuf,
}

impl AppRequest {
    /// Reads `web=python3 app.py`, to be started in the present directory.
    ///
    /// # Errors
    /// If it is not of this form, or the name means something else already.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, command) = text
            .split_once('=')
            .filter(|(_, command)| !command.trim().is_empty())
            .ok_or_else(|| format!("{text:?} is not of the form NAME=COMMAND"))?;
        let is_good = name.len() <= NAME_MAX
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_good {
            return Err(format!(
                "invalid application name {name:?}: use a letter followed by letters, digits, \
                 '-', '_' and '.'"
            ));
        }
        if name == CLIENTS_WORD || is_node_word(name) {
            return Err(format!("{name:?} is a reserved name in a lab"));
        }
        Ok(Self {
            name: name.to_owned(),
            command: command.trim().to_owned(),
            dir: std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/")),
        })
    }
}

/// Whether these can live in one lab.
///
/// # Errors
/// If two have the same name, or there are too many.
pub fn check(apps: &[AppRequest]) -> Result<(), Failure> {
    let is_twice = |(place, app): (usize, &AppRequest)| {
        apps[..place].iter().any(|other| other.name == app.name)
    };
    if let Some((_, app)) = apps.iter().enumerate().find(|one| is_twice(*one)) {
        return Err(Failure::usage(format!(
            "duplicate application name {}",
            app.name
        )));
    }
    if apps.len() > APPS_MAX {
        return Err(Failure::usage(format!(
            "a lab supports at most {APPS_MAX} applications"
        )));
    }
    Ok(())
}

/// The place of an application in the network of its lab.
#[must_use]
pub fn place(index: usize) -> usize {
    GUESTS + 1 + index
}

/// An application and what became of it.
#[derive(Debug)]
pub struct App {
    /// What was asked for.
    pub request: AppRequest,
    /// Its place in the network.
    pub place: usize,
    /// What it writes.
    pub log: PathBuf,
    state: Mutex<AppView>,
}

/// What an application does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppView {
    /// Its process, while there is one.
    pub process: Option<Handle>,
    /// How its last process ended.
    pub end: Option<End>,
    /// The lab is ending the process.
    ending: bool,
}

/// An application as it is now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppStatus {
    /// Its name.
    pub name: String,
    /// `running`, `paused` or `ended`.
    pub state: String,
    /// Its address, if it has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<String>,
    /// How long its process runs, in milliseconds.
    pub up_ms: Option<u64>,
    /// Its process.
    pub pid: Option<u32>,
    /// The faults that stand on its links, each in a few words and with its id.
    pub faults: Vec<String>,
    /// What else there is to say.
    pub note: Option<String>,
}

impl App {
    pub(super) fn new(index: usize, request: AppRequest, log: PathBuf) -> Self {
        Self {
            request,
            place: place(index),
            log,
            state: Mutex::default(),
        }
    }

    /// What it does.
    #[must_use]
    pub fn view(&self) -> AppView {
        *self.state()
    }

    fn state(&self) -> MutexGuard<'_, AppView> {
        self.state
            .lock()
            .expect("nobody panics while holding the state of an application")
    }
}

impl Ensemble {
    /// The application of this name.
    #[must_use]
    pub fn app(&self, name: &str) -> Option<&App> {
        self.apps.iter().find(|app| app.request.name == name)
    }

    /// The place of whoever is no server and has this name.
    #[must_use]
    pub fn guest(&self, name: &str) -> Option<usize> {
        let is_clients = name == CLIENTS_WORD && self.net.links().is_some();
        let app = self.app(name).map(|app| app.place);
        app.or(is_clients.then_some(CLIENTS))
    }

    /// The name of whoever is at this place.
    #[must_use]
    pub fn name_at(&self, place: usize) -> String {
        match place.checked_sub(GUESTS) {
            None => NodeId::at(place).to_string(),
            Some(0) => CLIENTS_WORD.to_owned(),
            Some(index) => self.apps[index - 1].request.name.clone(),
        }
    }

    /// Starts an application, unless it runs. On the supervisor's main thread only.
    ///
    /// # Errors
    /// If its shell cannot be started.
    pub fn start_app(self: &Arc<Self>, name: &str) -> Result<(), Failure> {
        let Some(index) = self.apps.iter().position(|app| app.request.name == name) else {
            return Err(Failure::usage(format!("unknown application {name:?}")));
        };
        let app = &self.apps[index];
        if app.view().process.is_some() {
            return Ok(());
        }
        let servers = self.ids().into_iter();
        let hosts =
            servers.map(|id| format!("{}:{}", self.net.address(id), self.net.client_port()));
        let environment = [
            ("ZK_HOSTS", hosts.collect::<Vec<_>>().join(",")),
            ("ZKLAB_LAB", self.spec.name.clone()),
        ];
        let request = &app.request;
        let (child, handle) = process::spawn_app(
            &process::Shell {
                command: &request.command,
                dir: &request.dir,
                log: &app.log,
                lab: &self.spec.data_dir,
            },
            &environment,
            app.place,
            &*self.net,
        )?;
        *app.state() = AppView {
            process: Some(handle),
            ending: false,
            ..app.view()
        };
        let kind = LabEventKind::AppStarted {
            app: request.name.clone(),
            pid: handle.pid(),
        };
        self.journal
            .push(handle.started_us, None, Source::Proc, kind);
        tokio::spawn(Arc::clone(self).attend_app(index, handle, child));
        Ok(())
    }

    /// Waits for the end of an application; whatever it has begun ends with it.
    async fn attend_app(self: Arc<Self>, index: usize, handle: Handle, mut child: Child) {
        let status = child.wait().await;
        if handle.is_left() {
            // It may have ended this moment.
            let _ = handle.signal(Signal::SIGKILL);
        }
        let at_us = now_us();
        let how = status.map_or(
            Ended {
                code: None,
                signal: None,
            },
            Ended::from,
        );
        let app = &self.apps[index];
        let expected = {
            let mut state = app.state();
            let expected = state.ending;
            state.end = Some(End {
                how,
                expected,
                at_us,
            });
            state.process = None;
            expected
        };
        let kind = LabEventKind::AppEnded {
            app: app.request.name.clone(),
            code: how.code,
            signal: how.signal,
            expected,
        };
        self.journal.push(at_us, None, Source::Proc, kind);
    }

    /// Sends a signal to an application and everything that it has begun.
    ///
    /// # Errors
    /// If it does not run.
    pub fn signal_app(&self, app: &App, signal: Signal) -> Result<(), Failure> {
        let mut state = app.state();
        let name = &app.request.name;
        let process = state.process.ok_or_else(|| {
            Failure::usage(format!("{name} is not running"))
                .hint(format!("`zklab start {name}` starts it"))
        })?;
        state.ending |= !matches!(signal, Signal::SIGSTOP | Signal::SIGCONT);
        process.signal(signal)
    }

    /// Waits until an application has ended.
    ///
    /// # Errors
    /// If it still runs when the time is over.
    pub async fn app_gone(&self, app: &App, patience: Duration) -> Result<(), Failure> {
        let is_gone = |_: &Self| app.view().process.is_none();
        if self.until(Instant::now() + patience, is_gone).await {
            return Ok(());
        }
        let name = &app.request.name;
        let text = format!("{name} did not exit within {} s", patience.as_secs());
        Err(Failure::new(Exit::Missed, text).hint(format!("use `zklab kill {name}` to force it")))
    }

    /// The applications as they are now.
    #[must_use]
    pub fn app_statuses(&self) -> Vec<AppStatus> {
        self.apps.iter().map(|app| self.app_status(app)).collect()
    }

    fn app_status(&self, app: &App) -> AppStatus {
        let view = app.view();
        let name = &app.request.name;
        let state = match view.process {
            None => "ended",
            Some(process) if process.is_stopped() => "paused",
            Some(_) => "running",
        };
        let is_on_it = |link: &String| link.split('>').any(|end| end == name);
        let mut faults = self.standing();
        faults.retain(|fault| fault.links.iter().any(is_on_it));
        let ended = view.end.filter(|_| view.process.is_none());
        AppStatus {
            name: name.clone(),
            state: state.to_owned(),
            addr: self.net.guest(app.place).map(|address| address.to_string()),
            up_ms: view
                .process
                .map(|process| now_us().saturating_sub(process.started_us) / 1000),
            pid: view.process.map(Handle::pid),
            faults: faults.iter().map(super::faults::Fault::shown).collect(),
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
    fn a_name_means_one_thing() {
        let app = AppRequest::parse("web=FOO=1 python3 app.py ").unwrap();
        assert_eq!(
            (app.name.as_str(), app.command.as_str()),
            ("web", "FOO=1 python3 app.py")
        );
        for wrong in [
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
            assert!(AppRequest::parse(wrong).is_err(), "{wrong}");
        }
        assert!(check(std::slice::from_ref(&app)).is_ok() && check(&[app.clone(), app]).is_err());
    }
}
