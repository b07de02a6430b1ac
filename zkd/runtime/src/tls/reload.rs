//! Reloading of TLS files when they change and on SIGHUP.
//!
//! Invariant: if the new files cannot be used, the previous state stays in use, the error is
//! logged, and every later check tries again.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::signal::unix::{Signal, SignalKind, signal};
use x509_parser::time::ASN1Time;
use zkd_config::TlsSettings;
use zkd_proto::log::{error, info, warn};

use super::expiry::{self, Validity};
use super::keystore;
use super::load_error::TlsLoadError;
use super::stores::NamedStore;

/// Interval between checks of the files. Certificates are renewed days before they expire.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which warnings about usable files are logged again.
const WARNING_REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Function that returns the validity periods in one [`Reloadable`], or `None` once that is gone.
type ValiditySource = Box<dyn Fn() -> Option<Vec<Validity>> + Send>;

/// All TLS files that this process has loaded. Each port loads its own.
static LOADED: Mutex<Vec<ValiditySource>> = Mutex::new(Vec::new());

/// Returns the time until each certificate and CRL in use expires, as Prometheus text.
pub(crate) fn expiry_metric() -> String {
    let validities: Vec<_> = LOADED
        .lock()
        .iter()
        .filter_map(|it| it())
        .flatten()
        .collect();
    expiry::format_metric(&validities, ASN1Time::now())
}

/// State that is loaded from TLS files.
pub(crate) trait FromFiles: Sized + Send + Sync + 'static {
    /// Reads the files of `settings`.
    ///
    /// # Errors
    /// If a file or a setting cannot be used.
    fn read(settings: &TlsSettings) -> Result<Self, TlsLoadError>;

    /// Returns the validity periods of the certificates and revocation lists in use.
    fn validities(&self) -> Vec<Validity>;

    /// Returns the reason why these files should not replace `previous` unless the operator insists.
    fn objection(&self, _previous: &Self) -> Option<String> {
        None
    }

    /// Returns the warnings that are not about a validity period.
    fn unchanging_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the current problems that do not prevent the use of the files.
    fn warnings(&self) -> Vec<String> {
        let (mut warnings, now) = (self.unchanging_warnings(), ASN1Time::now());
        warnings.extend(self.validities().iter().filter_map(|it| it.warning(now)));
        warnings
    }
}

/// A `T` that is reloaded from the files of `settings`.
#[derive(Debug)]
pub(crate) struct Reloadable<T> {
    settings: TlsSettings,
    files: Vec<PathBuf>,
    state: Mutex<LoadedState<T>>,
}

#[derive(Debug)]
struct LoadedState<T> {
    current: Arc<T>,
    /// The metadata of the files at the last check.
    stamps: Vec<Option<FileStamp>>,
    /// The error of the last reload, until one succeeds.
    failure: Option<String>,
    /// The warnings that were logged last, and when.
    logged: (Vec<String>, SystemTime),
}

/// Inode, size and status change time of a file. They change when the file is written, replaced or
/// given other permissions, or when a symlink to it is redirected.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    size_bytes: u64,
    ctime_s: i64,
    ctime_ns: i64,
}

impl FileStamp {
    /// Returns the file's stamp, or `None` if its metadata cannot be read.
    fn of(path: &Path) -> Option<Self> {
        let file = std::fs::metadata(path).ok()?;
        Some(Self {
            inode: file.ino(),
            size_bytes: file.len(),
            ctime_s: file.ctime(),
            ctime_ns: file.ctime_nsec(),
        })
    }
}

/// The trigger of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReloadTrigger {
    /// The check interval has elapsed.
    Interval,
    /// The process received SIGHUP.
    Hangup,
}

impl<T: FromFiles> Reloadable<T> {
    /// Loads the files and starts a task that watches them.
    ///
    /// # Errors
    /// As [`FromFiles::read`].
    pub(crate) fn load_and_watch(settings: &TlsSettings) -> Result<Arc<Self>, TlsLoadError> {
        let (key_stores, trust_stores) = NamedStore::all_of_server(settings);
        let stores = key_stores.iter().chain(&trust_stores);
        let stores = stores.flat_map(|store| [&store.file.location, &store.file.password_path]);
        let key_files = key_stores
            .iter()
            .filter_map(|store| keystore::key_path_of_tls_secret(store.file));
        let files: Vec<PathBuf> = stores
            .chain([&settings.crl_location])
            .flatten()
            .cloned()
            .chain(key_files)
            .collect();

        // Take the stamps first, so that a change during the read is detected later.
        let stamps = files.iter().map(|file| FileStamp::of(file)).collect();
        let current = Arc::new(T::read(settings)?);
        let reloadable = Arc::new(Self {
            settings: settings.clone(),
            files,
            state: Mutex::new(LoadedState {
                current,
                stamps,
                failure: None,
                logged: (Vec::new(), SystemTime::now()),
            }),
        });

        let hangup = signal(SignalKind::hangup()).map_err(TlsLoadError::SignalHandler)?;
        reloadable.log_warnings();
        let weak = Arc::downgrade(&reloadable);
        LOADED.lock().push(Box::new(move || {
            Some(weak.upgrade()?.current().validities())
        }));
        tokio::spawn(watch_files(Arc::downgrade(&reloadable), hangup));
        Ok(reloadable)
    }

    /// Returns the settings.
    pub(crate) fn settings(&self) -> &TlsSettings {
        &self.settings
    }

    /// Returns the current state.
    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.state.lock().current)
    }

    /// Logs the current warnings if they have changed, and otherwise once a day.
    fn log_warnings(&self) {
        let (warnings, mut state) = (self.current().warnings(), self.state.lock());
        let is_due = !(state.logged.1.elapsed()).is_ok_and(|age| age < WARNING_REPEAT_INTERVAL);
        if !is_due && warnings == state.logged.0 {
            return;
        }
        state.logged = (warnings.clone(), SystemTime::now());
        let failure = state.failure.clone().filter(|_| is_due);
        drop(state);
        for warning in warnings.iter().chain(&failure) {
            warn!("{warning}");
        }
    }

    /// Reloads the files on SIGHUP, after a failed reload, or if they have changed and automatic
    /// reloading is on.
    pub(super) fn reload_if_needed(&self, trigger: ReloadTrigger) {
        let stamps: Vec<_> = self.files.iter().map(|file| FileStamp::of(file)).collect();
        let has_changed =
            std::mem::replace(&mut self.state.lock().stamps, stamps.clone()) != stamps;
        let previous_failure = self.state.lock().failure.clone();
        let is_requested = trigger == ReloadTrigger::Hangup || previous_failure.is_some();
        if !has_changed && !is_requested {
            return;
        }

        let TlsSettings { prefix, with, .. } = self.settings;
        if !is_requested && !self.settings.reloads {
            let key = self.settings.reload_key;
            warn!(
                "the TLS files of {prefix}* have changed, but {key}=false keeps the previous ones \
                 in use for {with}; send SIGHUP or restart to load them"
            );
            return;
        }

        let read = T::read(&self.settings).map_err(|error| error.to_string());
        let read = read.and_then(|read| match read.objection(&self.current()) {
            Some(reason) if trigger != ReloadTrigger::Hangup => Err(reason),
            _ => Ok(read),
        });
        match read {
            Ok(read) => {
                let mut state = self.state.lock();
                state.current = Arc::new(read);
                state.failure = None;
                state.logged.0.clear();
                drop(state);
                info!("reloaded the TLS files of {prefix}* for new connections with {with}");
            }
            Err(reason) => {
                let failure = format!(
                    "failed to reload the TLS files of {prefix}*; the previous ones stay in use \
                     for {with}: {reason}"
                );
                if trigger == ReloadTrigger::Hangup || previous_failure.as_ref() != Some(&failure) {
                    error!("{failure}");
                }
                self.state.lock().failure = Some(failure);
            }
        }
    }
}

async fn watch_files<T: FromFiles>(reloadable: Weak<Reloadable<T>>, mut hangup: Signal) {
    loop {
        let trigger = tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => ReloadTrigger::Interval,
            _ = hangup.recv() => ReloadTrigger::Hangup,
        };
        let Some(reloadable) = reloadable.upgrade() else {
            return;
        };
        // Reading the files and deriving keys from passwords blocks for milliseconds.
        let check = move || {
            reloadable.reload_if_needed(trigger);
            reloadable.log_warnings();
        };
        let _ = tokio::task::spawn_blocking(check).await;
    }
}
