//! Reloading of TLS files when they change and on SIGHUP.
//!
//! Invariant: if the new files cannot be used, the previous state stays in use and the error is
//! logged.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use crate::config::TlsSide;

/// Interval between checks of the files. Certificates are renewed days before they expire.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Interval at which warnings about usable files are logged again.
const REMIND_EVERY: Duration = Duration::from_secs(24 * 3600);

/// State that is loaded from TLS files.
pub(in crate::runtime) trait FromFiles: Sized + Send + Sync + 'static {
    /// Reads the files of `settings`.
    ///
    /// # Errors
    /// A message with the configuration key, the file, the problem and what was expected.
    fn read(settings: &TlsSide) -> Result<Self, String>;

    /// Returns the problems that do not prevent the use of the files.
    fn warnings(&self) -> &[String];
}

/// A `T` that is reloaded from the files of `settings`.
#[derive(Debug)]
pub(in crate::runtime) struct Renewed<T> {
    settings: TlsSide,
    files: Vec<PathBuf>,
    state: Mutex<State<T>>,
}

#[derive(Debug)]
struct State<T> {
    present: Arc<T>,
    /// The metadata of the files at the last check.
    seen: Vec<Stamp>,
}

/// Inode, size and modification time of a file. They change when the file is written or replaced,
/// or when a symlink to it is redirected.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp(Option<(u64, u64, i64, i64)>);

impl Stamp {
    fn of(path: &Path) -> Self {
        let found = std::fs::metadata(path).ok();
        Self(found.map(|file| (file.ino(), file.len(), file.mtime(), file.mtime_nsec())))
    }
}

/// The trigger of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The check interval has elapsed.
    Time,
    /// The process received SIGHUP.
    Hangup,
}

impl<T: FromFiles> Renewed<T> {
    /// Loads the files and starts a task that watches them.
    ///
    /// # Errors
    /// As [`FromFiles::read`].
    pub(in crate::runtime) fn start(settings: &TlsSide) -> Result<Arc<Self>, String> {
        let stores = [&settings.key_store, &settings.trust_store];
        let stores = stores
            .into_iter()
            .flat_map(|store| [&store.location, &store.password_path]);
        let files: Vec<PathBuf> = stores
            .chain([&settings.crl_location])
            .flatten()
            .cloned()
            .collect();
        let seen = files.iter().map(|file| Stamp::of(file)).collect();
        let present = Arc::new(T::read(settings)?);
        let renewed = Arc::new(Self {
            settings: settings.clone(),
            files,
            state: Mutex::new(State { present, seen }),
        });
        let hangup = signal(SignalKind::hangup())
            .map_err(|error| format!("failed to install the SIGHUP handler: {error}"))?;
        renewed.remind();
        tokio::spawn(look_again(Arc::downgrade(&renewed), hangup));
        Ok(renewed)
    }

    /// Returns the settings.
    pub(in crate::runtime) fn settings(&self) -> &TlsSide {
        &self.settings
    }

    /// Returns the current state.
    pub(super) fn present(&self) -> Arc<T> {
        Arc::clone(&self.state.lock().present)
    }

    fn remind(&self) {
        for warning in self.present().warnings() {
            warn!("{warning}");
        }
    }

    /// Reloads the files on SIGHUP, or if they have changed and automatic reloading is on.
    pub(super) fn renew(&self, cause: Cause) {
        let now: Vec<Stamp> = self.files.iter().map(|file| Stamp::of(file)).collect();
        let has_changed = std::mem::replace(&mut self.state.lock().seen, now.clone()) != now;
        if !has_changed && cause == Cause::Time {
            return;
        }
        let TlsSide { prefix, with, .. } = self.settings;
        if cause == Cause::Time && !self.settings.reloads {
            let key = self.settings.reload_key;
            warn!(
                "the TLS files of {prefix}* have changed, but {key}=false keeps the previous ones \
                 in use for {with}; send SIGHUP or restart to load them"
            );
            return;
        }
        match T::read(&self.settings) {
            Ok(read) => {
                self.state.lock().present = Arc::new(read);
                info!("reloaded the TLS files of {prefix}* for new connections with {with}");
                self.remind();
            }
            Err(what) => error!(
                "failed to reload the TLS files of {prefix}*; the previous ones stay in use for \
                 {with}: {what}"
            ),
        }
    }
}

async fn look_again<T: FromFiles>(renewed: Weak<Renewed<T>>, mut hangup: Signal) {
    let mut reminded = Instant::now();
    loop {
        let cause = tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => Cause::Time,
            _ = hangup.recv() => Cause::Hangup,
        };
        let Some(renewed) = renewed.upgrade() else {
            return;
        };
        if reminded.elapsed() >= REMIND_EVERY {
            reminded = Instant::now();
            renewed.remind();
        }
        // Reading the files and deriving keys from passwords blocks for milliseconds.
        let _ = tokio::task::spawn_blocking(move || renewed.renew(cause)).await;
    }
}
