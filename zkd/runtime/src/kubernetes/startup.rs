//! Gives a volume its first member list: as a new ensemble, as a joining server, or as a member of
//! a static ensemble that the StatefulSet takes over.
//!
//! An empty volume looks the same at the first install and after a loss, and servers that do not
//! respond may only be down. The claims therefore carry the evidence, which outlives pods, releases
//! and the contents of volumes:
//! - A claim is marked as used before an empty volume receives any data.
//! - Only server 1 creates an ensemble, and only if every claim is marked as empty.
//! - A server becomes the only member only if no other claim is marked as used.
//! - A claim records the version of its member list, which exposes a restored volume whose server
//!   would otherwise serve alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use zkd_config::{Config, LearnerType, Membership};
use zkd_proto::ids::ServerId;
use zkd_proto::log;
use zkd_proto::log::info;
use zkd_replication::database::{DataDirs, remove_roster};
use zkd_replication::storage::{RealDisk, StorageError};

use super::api::{ApiError, ClaimState, STATIC_ANNOTATION, VolumeClaim};
use super::{FIRST, LOG_INTERVAL, POLL_INTERVAL, PodContext, WaitLog};
use crate::driver::dynamic_config::{self, StartupMemberList};
use crate::error::ServeError;
use crate::inbox::DriverSender;

/// File in `dataDir` that makes the server the only member of its ensemble. Server 1 creates it at
/// the first install; an operator creates it to recover from the loss of a quorum.
const START_ALONE: &str = "start-alone";
/// File in `dataDir` that allows a server to vote with an empty database.
const INITIALIZE: &str = "initialize";

/// What a pod without a member list knows about itself and the StatefulSet.
#[derive(Debug)]
struct Situation {
    my_id: ServerId,
    has_data: bool,
    replicas: i64,
    static_replicas: Option<i64>,
    /// The other pods that are ready, except those that are being deleted with their claims.
    ready: BTreeSet<ServerId>,
    /// This pod's claim and, if this server might create the ensemble, all others that exist.
    claims: BTreeMap<ServerId, ClaimState>,
}

/// How a server without a member list starts.
#[derive(Debug, PartialEq, Eq)]
enum StartMode {
    /// As the only member.
    Alone,
    /// Without a vote, until one of these servers sends the ensemble's list.
    Join(BTreeSet<ServerId>),
    /// As a member of the static ensemble of this size.
    Static(i64),
}

/// Reason why a server cannot start yet.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    NoReadyPod,
    DataWithoutList,
    UsedClaims(Vec<ServerId>),
    UnmarkedClaims(Vec<ServerId>),
    /// [`START_ALONE`] exists, but these servers have data too.
    NotTheLastVolume(Vec<ServerId>),
    /// This server is its list's only voter, but these servers have stored a later list.
    OutdatedList(Vec<ServerId>),
}

impl Situation {
    fn decide(self) -> Result<StartMode, Obstacle> {
        let is_new_claim = self.claims.get(&self.my_id) != Some(&ClaimState::Used);
        let is_static_data = self.has_data && is_new_claim;
        match self.static_replicas {
            None if is_static_data => return Err(Obstacle::DataWithoutList),
            // The annotation outlives the takeover, so the ensemble may have grown since.
            Some(size)
                if self.my_id.0 <= size
                    && (is_static_data
                        || !self.has_data && self.ready.last().is_some_and(|id| id.0 <= size)) =>
            {
                return Ok(StartMode::Static(size));
            }
            _ => {}
        }

        if !self.ready.is_empty() {
            return Ok(StartMode::Join(self.ready));
        }
        if self.my_id != FIRST || self.has_data || self.replicas == 0 {
            return Err(Obstacle::NoReadyPod);
        }

        let mut claims = self.claims;
        for id in (1..=self.replicas).map(ServerId) {
            claims.entry(id).or_insert(ClaimState::Unmarked);
        }
        let in_state = |wanted| -> Vec<ServerId> {
            let matching = claims.iter().filter(|(_, state)| **state == wanted);
            matching.map(|(id, _)| *id).collect()
        };
        match (in_state(ClaimState::Used), in_state(ClaimState::Unmarked)) {
            (used, _) if !used.is_empty() => Err(Obstacle::UsedClaims(used)),
            (_, unmarked) if !unmarked.is_empty() => Err(Obstacle::UnmarkedClaims(unmarked)),
            _ => Ok(StartMode::Alone),
        }
    }
}

impl Obstacle {
    fn describe(&self, context: &PodContext) -> String {
        let names = |ids: &[ServerId]| {
            let names: Vec<_> = ids.iter().map(|id| context.api.claim_name(*id)).collect();
            names.join(", ")
        };
        match self {
            Self::NoReadyPod => {
                "this server is not a member yet, and no other pod is ready".to_owned()
            }
            Self::DataWithoutList => format!(
                "this volume has data but no member list. If the data is from a static ensemble, \
                 annotate the StatefulSet with {STATIC_ANNOTATION}=N, where N is the size of that \
                 ensemble"
            ),
            Self::UsedClaims(ids) => format!(
                "this volume is empty and no other pod is ready, but an ensemble has stored data \
                 in {}. This server joins when that ensemble serves again. To discard the data, \
                 scale the StatefulSet to 0 and delete all its claims",
                names(ids)
            ),
            Self::UnmarkedClaims(ids) => format!(
                "a new ensemble needs empty volumes, and no pod has inspected {} yet. Check that \
                 the pods can run, and delete claims that have no pod",
                names(ids)
            ),
            Self::NotTheLastVolume(ids) => format!(
                "the file {START_ALONE} would create a second ensemble, because there is also data \
                 in {}. Remove the file from dataDir, or delete those claims and their pods",
                names(ids)
            ),
            Self::OutdatedList(ids) => format!(
                "this volume is from a time when the ensemble had one server, and there is later \
                 data in {}. Delete this pod and its claim to rejoin the ensemble, or delete those \
                 claims and their pods to discard the later data",
                names(ids)
            ),
        }
    }
}

/// Returns once the volume has a member list that the server may start with.
pub(super) async fn prepare_volume(
    context: &PodContext,
    config: &Config,
) -> Result<(), ServeError> {
    let me = context.my_id;
    let marker = config.data_dir.join(START_ALONE);
    let mut log = WaitLog::default();
    let mut is_outdated = false;
    let mode = loop {
        let has_data = has_data(config)?;
        let decision = if marker.exists() {
            let used = select_claims(context, |claim| claim.state == ClaimState::Used).await;
            used.map(|used| {
                if used.is_empty() {
                    Ok(StartMode::Alone)
                } else {
                    Err(Obstacle::NotTheLastVolume(used))
                }
            })
        } else if let Some(list) = usable_list(config, me, has_data)? {
            match claims_with_later_list(context, &list).await {
                Ok(ids) if !ids.is_empty() => {
                    is_outdated = true;
                    Ok(Err(Obstacle::OutdatedList(ids)))
                }
                Err(error) if is_outdated => Err(error),
                // A member must be able to restart while the API is unreachable.
                _ => return Ok(()),
            }
        } else {
            inspect(context, has_data).await.map(Situation::decide)
        };

        match decision {
            Ok(Ok(mode)) => {
                if mode == StartMode::Alone {
                    // After a crash, the file shows that the used claim never held data.
                    create_file(&marker)?;
                }
                // A claim with data stays unmarked until the list is stored, which tells it apart
                // from a volume that has lost its list.
                if has_data {
                    break mode;
                }
                match context.api.mark_claim_used(me, None).await {
                    Ok(()) => break mode,
                    Err(error) => log.report("start", &error),
                }
            }
            Ok(Err(obstacle)) => log.report("start", &obstacle.describe(context)),
            Err(error) => log.report("start", &error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    if mode == StartMode::Alone {
        forget_other_voters(config)?;
        create_file(&config.data_dir.join(INITIALIZE))?;
    } else {
        remove_file(&config.data_dir.join(INITIALIZE))?;
        remove_file(&config.data_log_dir.join(INITIALIZE))?;
    }
    dynamic_config::store(config, Some(&first_list(context, &mode)), None)?;
    if mode == StartMode::Alone {
        remove_file(&marker)?;
    }
    Ok(())
}

/// Removes the roster, so that the only member does not wait for the voters that it has replaced.
fn forget_other_voters(config: &Config) -> Result<(), StorageError> {
    if !has_data(config)? {
        return Ok(());
    }
    let disk = RealDisk::open(
        &config.data_dir,
        &config.data_log_dir,
        config.datadir_autocreate,
    )?;
    remove_roster(&DataDirs {
        parents: disk.parents(),
        disk,
        // The copy in `dataLogDir` never supplies the roster.
        separate_log_dir: None,
    })
}

/// Returns the stored list, unless the server has to look for the ensemble again.
fn usable_list(
    config: &Config,
    me: ServerId,
    has_data: bool,
) -> Result<Option<StartupMemberList>, ServeError> {
    let stored = dynamic_config::stored_list(config).map_err(ServeError::invalid_config)?;
    // A joining server's list names the pods that were ready then, which may be gone. It may also
    // have come from a volume that was retained at an earlier size.
    let has_database = has_data || config.data_dir.join(INITIALIZE).exists();
    if !has_database || !stored.is_some_and(|list| list.version > 0 || list.voters().contains(&me))
    {
        return Ok(None);
    }
    StartupMemberList::resolve(config)
        .map(Some)
        .map_err(ServeError::invalid_config)
}

/// Returns the servers whose claims show that `list` is outdated, if this server is its only voter.
/// Such a list changes only after this server has stored the next one, and any other list is
/// corrected by its other voters.
async fn claims_with_later_list(
    context: &PodContext,
    list: &StartupMemberList,
) -> Result<Vec<ServerId>, ApiError> {
    if list.pending_reconfig.is_some() || list.members.voters() != BTreeSet::from([context.my_id]) {
        return Ok(Vec::new());
    }
    select_claims(context, |claim| claim.list_version > list.members.version).await
}

/// Returns the other servers whose claim satisfies `is_wanted`.
async fn select_claims(
    context: &PodContext,
    is_wanted: impl Fn(VolumeClaim) -> bool,
) -> Result<Vec<ServerId>, ApiError> {
    let mut found = Vec::new();
    for id in context.other_ids() {
        if context.api.claim(id).await?.is_some_and(&is_wanted) {
            found.push(id);
        }
    }
    Ok(found)
}

/// Marks the claim of a running server as used, and records each new list with several voters.
pub(super) async fn keep_claim_annotated(context: Arc<PodContext>, driver: DriverSender) {
    let mut recorded = None;
    while let Some(status) = driver.member_status().await {
        let has_several_voters = status.view.verifier().voters().len() > 1;
        let version = has_several_voters.then(|| status.view.version());
        if recorded != Some(version) {
            match context.api.mark_claim_used(context.my_id, version).await {
                Ok(()) => recorded = Some(version),
                Err(error) => {
                    log::warn!("failed to annotate this pod's claim: {error}; retrying");
                    tokio::time::sleep(LOG_INTERVAL).await;
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the other pods that an empty server can copy data from. They include deleted pods, which
/// may be waiting for this server, unless the operator is discarding their data too.
async fn ready_pods(context: &PodContext) -> Result<BTreeSet<ServerId>, ApiError> {
    let mut ready = BTreeSet::new();
    for id in context.other_ids() {
        let Some(pod) = context.api.pod(id).await?.filter(|pod| pod.is_ready) else {
            continue;
        };
        let is_kept = |claim: VolumeClaim| !claim.is_being_deleted;
        if pod.deletion_grace.is_none() || context.api.claim(id).await?.is_some_and(is_kept) {
            ready.insert(id);
        }
    }
    Ok(ready)
}

/// Collects the facts for a decision, and marks this pod's claim if it is new and empty.
async fn inspect(context: &PodContext, has_data: bool) -> Result<Situation, ApiError> {
    let api = &context.api;
    let my_id = context.my_id;
    let size = api.size().await?;
    let own_claim = api.claim(my_id).await?;
    let mut own_claim = own_claim.map_or(ClaimState::Unmarked, |claim| claim.state);
    if own_claim == ClaimState::Unmarked && !has_data {
        api.mark_claim_empty(my_id).await?;
        own_claim = ClaimState::Empty;
    }

    let ready = ready_pods(context).await?;
    let mut claims = BTreeMap::from([(my_id, own_claim)]);
    if my_id == FIRST && ready.is_empty() {
        for id in context.other_ids() {
            if let Some(claim) = api.claim(id).await? {
                claims.insert(id, claim.state);
            }
        }
    }

    Ok(Situation {
        my_id,
        has_data,
        replicas: size.replicas,
        static_replicas: size.static_replicas,
        ready,
        claims,
    })
}

fn first_list(context: &PodContext, mode: &StartMode) -> Membership {
    let me = context.my_id;
    match mode {
        StartMode::Alone => {
            info!("starting as the only member of the ensemble");
            context.list_of(|id| id == me)
        }
        StartMode::Static(size) => {
            info!("starting as a member of the static ensemble of {size} servers");
            context.list_of(|id| id.0 <= *size)
        }
        StartMode::Join(ready) => {
            info!("joining the running ensemble");
            // Server 1 outlasts every resize.
            let mut list = context.list_of(|id| id == me || id == FIRST || ready.contains(&id));
            if let Some(own) = list.servers.get_mut(&me) {
                own.role = LearnerType::Observer;
            }
            list
        }
    }
}

/// Returns true if the volume has a snapshot or a transaction log.
fn has_data(config: &Config) -> Result<bool, StorageError> {
    for dir in [&config.data_dir, &config.data_log_dir] {
        let dir = dir.join("version-2");
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.map_err(|error| io_error("list", &dir, error))?,
        };
        for entry in entries {
            let entry = entry.map_err(|error| io_error("list", &dir, error))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with("snapshot.") || name.starts_with("log.") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn create_file(path: &Path) -> Result<(), StorageError> {
    let created = File::create(path).and_then(|_| fsync_parent(path));
    created.map_err(|error| io_error("create", path, error))
}

fn remove_file(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path).and_then(|()| fsync_parent(path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", path, error)),
        _ => Ok(()),
    }
}

fn fsync_parent(path: &Path) -> io::Result<()> {
    zkd_replication::storage::disk::fsync_directory(&File::open(path.with_file_name("."))?)
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> StorageError {
    StorageError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::ClaimState::{Empty, Unmarked, Used};
    use super::*;

    /// Returns the situation of an empty pod of 3, with no other pod ready.
    fn pod(my_id: i64, claims: &[ClaimState]) -> Situation {
        Situation {
            my_id: ServerId(my_id),
            has_data: false,
            replicas: 3,
            static_replicas: None,
            ready: BTreeSet::new(),
            claims: (1..).map(ServerId).zip(claims.iter().copied()).collect(),
        }
    }

    #[test]
    fn only_server_1_creates_an_ensemble_and_only_if_all_claims_are_empty() {
        assert_eq!(pod(1, &[Empty; 3]).decide(), Ok(StartMode::Alone));
        assert_eq!(pod(2, &[Empty; 3]).decide(), Err(Obstacle::NoReadyPod));
        let used = |id| Err(Obstacle::UsedClaims(vec![ServerId(id)]));
        assert_eq!(pod(1, &[Used, Empty, Empty]).decide(), used(1));
        assert_eq!(pod(1, &[Empty, Empty, Empty, Used]).decide(), used(4));
        let unmarked = Err(Obstacle::UnmarkedClaims(vec![ServerId(3)]));
        assert_eq!(pod(1, &[Empty, Empty, Unmarked]).decide(), unmarked);
        assert_eq!(pod(1, &[Empty, Empty]).decide(), unmarked);
    }

    #[test]
    fn data_without_a_list_votes_only_as_part_of_the_annotated_static_ensemble() {
        let ready = BTreeSet::from([FIRST]);
        let decide = |claim, static_replicas| {
            let situation = Situation {
                has_data: true,
                static_replicas,
                ready: ready.clone(),
                ..pod(3, &[claim; 3])
            };
            situation.decide()
        };
        assert_eq!(decide(Unmarked, None), Err(Obstacle::DataWithoutList));
        assert_eq!(decide(Unmarked, Some(3)), Ok(StartMode::Static(3)));
        let join = Ok(StartMode::Join(ready.clone()));
        assert_eq!(decide(Unmarked, Some(2)), join);
        assert_eq!(decide(Used, Some(3)), join);
    }
}
