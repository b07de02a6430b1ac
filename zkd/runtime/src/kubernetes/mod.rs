//! Runs a server as a pod of a StatefulSet whose number of replicas determines the member list.
//!
//! Pod `NAME-N` is server N, and keeps its data in the claim `data-NAME-N`. The `server.N` lines of
//! the configuration only give the addresses of all pods that may ever exist.
//!
//! Invariants:
//! - A server counts votes only by the list on its own volume. That list changes only through
//!   reconfigurations, so a volume from any earlier size cannot form a second quorum.
//! - A server without data never votes, unless it creates the ensemble (see `startup`).
//! - The Kubernetes API decides when the list changes and when a pod stops, but safety does not
//!   depend on it after the ensemble was created. A server with data and a list starts without it.

mod addresses;
mod api;
mod probes;
mod resize;
mod startup;
mod stop;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;
use zkd_config::{Config, Membership};
use zkd_proto::ids::ServerId;
use zkd_proto::log;

use self::api::StatefulSetApi;
use crate::data_layout::reject_database_elsewhere;
use crate::driver::dynamic_config;
use crate::error::ServeError;
use crate::inbox::DriverSender;
use crate::net::PortListener;

/// Interval at which a pod checks a condition that it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which an unchanged reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The server that creates the ensemble, and the only one that no resize removes.
const FIRST: ServerId = ServerId(1);

/// Options of `zkd serve --kubernetes`.
#[derive(Clone, Debug)]
pub struct KubernetesOptions {
    /// Name of the StatefulSet that this pod belongs to.
    pub stateful_set: String,
    /// Port for the readiness and liveness probes.
    pub probe_port: u16,
    /// `HOST:PORT` of a `kubectl proxy` to use instead of the pod's service account. The
    /// StatefulSet must then be in the namespace `default`.
    pub api_proxy: Option<String>,
}

/// What the tasks of a pod share.
struct PodContext {
    api: StatefulSetApi,
    my_id: ServerId,
    /// The lines of all servers that may be members.
    candidates: Membership,
    probe_port: u16,
    /// This pod's grace period, once it has been read.
    default_grace: OnceLock<Duration>,
}

impl PodContext {
    /// Returns the ids of all other pods that may exist.
    fn other_ids(&self) -> BTreeSet<ServerId> {
        let mut ids = self.candidates.voters();
        ids.remove(&self.my_id);
        ids
    }

    /// Returns a list of version 0 with the candidates for which `is_included` returns true.
    fn list_of(&self, is_included: impl Fn(ServerId) -> bool) -> Membership {
        let mut members = self.candidates.clone();
        members.servers.retain(|id, _| is_included(*id));
        members
    }
}

/// This server's pod.
pub(crate) struct Pod {
    context: Arc<PodContext>,
    /// Registered from the start, because process 1 of a container ignores an unhandled SIGTERM.
    terminate: Signal,
    probe_port: PortListener,
}

impl Pod {
    /// Waits until the server may start, and returns the configuration to start it with. Returns
    /// `None` if SIGTERM arrives first.
    ///
    /// # Errors
    /// If the configuration, the service account or the volume is unusable.
    pub(crate) async fn prepare(
        config: &Config,
        options: &KubernetesOptions,
    ) -> Result<Option<(Self, Config)>, ServeError> {
        let mut terminate = signal(SignalKind::terminate()).map_err(|error| {
            ServeError::unexpected("failed to install the signal handlers", &error)
        })?;

        let (my_id, candidates) = candidates(config).map_err(ServeError::invalid_config)?;
        reject_other_ordinal(config, my_id)?;
        reject_database_elsewhere(config)?;
        let context = Arc::new(PodContext {
            api: StatefulSetApi::new(options).map_err(ServeError::invalid_config)?,
            my_id,
            candidates,
            probe_port: options.probe_port,
            default_grace: OnceLock::new(),
        });

        let mut config = config.clone();
        config.reconfig_enabled = true;
        config.db_autocreate = false;
        dynamic_config::keep_list_in_data_dir(&mut config);
        tokio::select! {
            prepared = startup::prepare_volume(&context, &config) => prepared?,
            _ = terminate.recv() => return Ok(None),
        }

        let pod = Self {
            context,
            terminate,
            probe_port: probes::bind(&config, options.probe_port).await?,
        };
        Ok(Some((pod, config)))
    }

    /// Returns `NAMESPACE/NAME` of this pod's StatefulSet.
    pub(crate) fn stateful_set(&self) -> String {
        self.context.api.qualified_name()
    }

    /// Runs beside the server. Returns when SIGTERM has arrived and the server may stop.
    pub(crate) async fn run(mut self, driver: DriverSender) {
        let context = self.context;
        tokio::spawn(probes::serve(
            self.probe_port,
            context.my_id,
            driver.clone(),
        ));
        tokio::spawn(startup::keep_claim_annotated(
            Arc::clone(&context),
            driver.clone(),
        ));
        tokio::spawn(stop::read_default_grace(Arc::clone(&context)));
        tokio::spawn(addresses::run(Arc::clone(&context), driver.clone()));
        tokio::spawn(resize::run(Arc::clone(&context), driver.clone()));
        self.terminate.recv().await;
        stop::wait_until_dispensable(&context, &driver).await;
    }
}

/// Reason why a configuration cannot be used in a StatefulSet.
#[derive(Debug, thiserror::Error)]
#[error(
    "--kubernetes needs a zoo.cfg with a participant's server.N line for every pod that may exist, \
     numbered from 1, at least two of them, and no groups, weights or oraclePath"
)]
struct CandidatesError;

/// Returns this server's id, and the configured lines as the other servers would receive them.
fn candidates(config: &Config) -> Result<(ServerId, Membership), CandidatesError> {
    let is_usable = |members: &Membership| {
        let ids = (1..).map(ServerId).take(members.servers.len());
        members.servers.len() >= 2
            && members.voters().into_iter().eq(ids)
            && !members.is_hierarchical()
            && config.modes.oracle.is_none()
    };
    let members = Membership::parse_text(&config.servers.member_lines()).ok();
    let found = config.my_id.zip(members.filter(is_usable));
    found.ok_or(CandidatesError)
}

/// Fails if a `myid` file has overridden the pod's ordinal, which the chart passes in `ZOO_MY_ID`.
fn reject_other_ordinal(config: &Config, my_id: ServerId) -> Result<(), ServeError> {
    let ordinal = std::env::var("ZOO_MY_ID").ok();
    match ordinal.and_then(|text| text.trim().parse::<i64>().ok()) {
        Some(ordinal) if ordinal != my_id.0 => Err(ServeError::invalid_config(format!(
            "{}: this is the volume of server {my_id}, but the pod has the ordinal {ordinal}. Bind \
             the volume to the claim of pod {my_id}, or give this pod an empty one",
            config.data_dir.join("myid").display()
        ))),
        _ => Ok(()),
    }
}

/// Logs why a task waits: at once if the reason is new, otherwise every [`LOG_INTERVAL`].
#[derive(Default)]
struct WaitLog {
    last: Option<(String, Instant)>,
}

impl WaitLog {
    fn report(&mut self, activity: &str, reason: &dyn fmt::Display) {
        let reason = reason.to_string();
        match &self.last {
            Some((last, at)) if *last == reason && at.elapsed() < LOG_INTERVAL => return,
            Some((last, _)) if *last == reason => log::warn!("waiting to {activity}: {reason}"),
            _ => log::info!("waiting to {activity}: {reason}"),
        }
        self.last = Some((reason, Instant::now()));
    }
}
