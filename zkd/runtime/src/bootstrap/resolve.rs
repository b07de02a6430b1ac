//! Applies the operator's decision about the data of a stopped server (`zkd data`).
//!
//! Invariant: what would be lost is reported before anything changes, and no file is deleted.

use std::path::PathBuf;

use zkd_config::Config;
use zkd_proto::ids::Epoch;
use zkd_replication::database::{self, IdentityFiles, SetAside, assess, replace_database};
use zkd_replication::storage::salvage::{self, ReadMode, ReadableData};
use zkd_replication::storage::{ReadOnlyDisk, RealDisk, StorageError, WithSpareLog, restored};
use zkd_state::data_state::{DataReason, has_no_client_changes};

use super::database::{data_dirs, inspect, read_only_dirs, start_settings};
use crate::data_layout::{VERSION_DIR, find_database_elsewhere, find_logs_elsewhere};
use crate::driver::dynamic_config::{files_of_other_ensemble, latest_list_version};
use crate::storage::set_aside::DiscardedDirs;

/// The data of a stopped server, read completely.
pub struct StoppedData {
    config: Config,
    source: WithSpareLog<ReadOnlyDisk>,
    data: ReadableData,
    files: IdentityFiles,
    /// Stored member lists that share no address with the configured one.
    foreign_lists: Vec<PathBuf>,
    reason: DataReason,
    state_text: String,
}

impl StoppedData {
    /// Reads the data. The directories must exist and stay locked.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read(config: &Config) -> Result<Self, StorageError> {
        let mut config = config.clone();
        config.history_trust_damaged = false;
        config.my_id = config.my_id.filter(|_| config.is_distributed());
        let dirs = read_only_dirs(&config);
        let settings = start_settings(&config);

        let elsewhere = find_database_elsewhere(&config);
        let lacks_logs =
            || inspect(&config).is_ok_and(|report| report.reason == DataReason::LostLogDir);
        let snapshots = elsewhere
            .clone()
            .unwrap_or_else(|| config.data_dir.join(VERSION_DIR));
        let logs = find_logs_elsewhere(&config, &snapshots)
            .filter(|_| elsewhere.is_some() || lacks_logs());
        let elsewhere = logs.or(elsewhere);
        let source = elsewhere.as_ref().map_or_else(
            || dirs.disk.clone(),
            |logs| ReadOnlyDisk::new(&snapshots, logs),
        );

        let mut files = IdentityFiles::read(&dirs, &settings);
        let source = files.with_earlier_spare_log(&source);
        let mut data = salvage::read(&source, &settings.storage, ReadMode::Salvage)?;
        files.keep_roster_if(data.has_own_floor);
        if let Some(dir) = elsewhere {
            let finding = format!("the database is in {}", dir.display());
            data.findings.push((DataReason::InvalidFiles, finding));
        }

        let foreign_lists = files_of_other_ensemble(&config);
        let mut findings = data.findings.clone();
        let is_unused = findings.is_empty() && has_no_client_changes(&data.tree);
        if !foreign_lists.is_empty() {
            findings.push((
                DataReason::OtherEnsemble,
                "the stored member list has other addresses".to_owned(),
            ));
        }
        findings.extend(files.last_met_ensemble());
        let report = assess(
            &dirs,
            &settings,
            &files,
            data.last_zxid,
            findings,
            is_unused,
        );
        Ok(Self {
            config,
            source,
            data,
            files,
            foreign_lists,
            reason: report.reason,
            state_text: report.finding(),
        })
    }

    /// Describes the state, and what is lost if the data is kept or else discarded.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn describe_loss(&self, is_kept: bool) -> Result<String, StorageError> {
        let tree = &self.data.tree;
        let last = self.data.last_zxid;
        let readable = match has_no_client_changes(tree) {
            true => "no client writes".to_owned(),
            false => format!("{} znodes, up to transaction {last}", tree.node_count()),
        };

        let (newest, count) = salvage::find_txns_after(&self.source, last)?;
        let roster = self.files.record.roster.as_ref();
        let has_other_voters = roster.is_some_and(|roster| roster.verifier().voters().len() > 1)
            || self.ends_wait() && self.config.servers.voters().len() > 1;
        let lost: &str = match self.reason {
            _ if !is_kept && self.config.is_distributed() => {
                "all data of this server. It will vote as an empty server, so start it only after \
                 `zkd status` on the servers with the wanted data succeeds or says `not currently \
                 serving requests`"
            }
            _ if !is_kept => "all data of this server",
            _ if self.data.may_lack_earlier_txns && !self.data.findings.is_empty() => &format!(
                "possibly writes of any age, because this tree may differ from the one that was \
                 served at {last}. If another server's data is ok, run `zkd data discard` here \
                 instead"
            ),
            _ if newest > last => &format!(
                "the transactions after {last}, up to at least {newest}; {count} of them are \
                 still in the logs"
            ),
            DataReason::MixedIds => {
                "no data. Without --new-ensemble, this server takes the id of the ensemble \
                 that wrote the snapshots, and can no longer be told apart from its servers"
            }
            DataReason::OtherEnsemble if self.foreign_lists.is_empty() => {
                "the writes that only other voters have, because this server no longer waits for \
                 them. The conflict remains; start the server, and run `zkd status`"
            }
            DataReason::Intact | DataReason::OtherMemberList if has_other_voters => {
                "the writes that only other voters have, because this server no longer waits for \
                 them"
            }
            DataReason::Intact | DataReason::OtherEnsemble => "nothing",
            DataReason::OtherHistory => {
                "the different writes of the other servers, if this server is elected; run \
                 `zkd data discard` on them"
            }
            _ => "any write that these files lack, unless a server that has it is elected",
        };

        Ok(format!(
            "{}\nreadable: {readable}\nlost: {lost}\n",
            self.state_text
        ))
    }

    /// Returns true if `keep` lets this member lead any quorum. If it only accepts a move, voters
    /// with newer data may be about to follow.
    fn ends_wait(&self) -> bool {
        let has_moved = self.reason == DataReason::MixedIds || !self.foreign_lists.is_empty();
        self.config.is_distributed() && !has_moved
    }

    /// Declares the readable data to be valid. Returns where the old files are, if any were moved.
    ///
    /// # Errors
    /// If the disk fails. The call can then be repeated.
    pub fn keep(
        mut self,
        disk: &RealDisk,
        as_new_ensemble: bool,
    ) -> Result<Option<String>, StorageError> {
        let mut aside = DiscardedDirs::default();
        let is_incomplete = matches!(
            self.reason,
            DataReason::LostLogDir | DataReason::OtherServer
        );
        if is_incomplete || !self.data.findings.is_empty() || !self.data.has_database {
            let options = start_settings(&self.config).storage;
            replace_database(disk, &self.data, &options, &mut aside)?;
        } else {
            self.source.put_back(disk)?;
        }
        for file in &self.foreign_lists {
            aside.move_path(file)?;
        }

        // The zxids of a restored database must pass the version of the member list.
        let version = zkd_proto::ids::Zxid(latest_list_version(&self.config));
        if self.config.reconfig_enabled
            && version.epoch() > salvage::stored_epochs(disk).0.max(Epoch(1))
        {
            zkd_replication::storage::backup::raise_epoch_above_config(
                disk,
                &self.data.tree,
                version.0,
            )?;
        }

        let kept_at = self.ends_wait().then_some(self.data.last_zxid);
        let record = &mut self.files.record;
        record.kept_at = kept_at;
        let dirs = data_dirs(&self.config, disk);
        record.conflict_at = None;
        record.roster = None;
        restored::clear(disk)?;
        // This command may run in a container whose `dataLogDir` the next one does not get.
        record.stopped_at = dirs
            .separate_log_dir
            .as_ref()
            .map(|_| self.data.last_zxid.0);
        if let Some(id) = record.ensemble.take_if(|_| as_new_ensemble) {
            record.left_ensemble = Some(id);
        }
        self.files.store(&dirs)?;
        Ok(aside.describe())
    }

    /// Like [`Self::discard`], but no server starts until a restore has finished. Calls `report`
    /// with where the files are, even if only some were moved.
    ///
    /// # Errors
    /// If the disk fails. The call can then be repeated.
    pub fn discard_for_restore(
        config: Option<&Config>,
        dirs: &database::DataDirs<RealDisk>,
        report: impl FnOnce(String),
    ) -> Result<(), StorageError> {
        let mut aside = DiscardedDirs::default();
        let foreign_lists = config.map(files_of_other_ensemble).unwrap_or_default();
        let result = database::restore::begin_replacing(dirs, &mut aside)
            .and_then(|()| foreign_lists.iter().try_for_each(|it| aside.move_path(it)));
        if let Some(place) = aside.describe() {
            report(place);
        }
        result
    }

    /// Moves the data aside, readable or not. Returns where the files are, if there were any.
    ///
    /// # Errors
    /// If the disk fails. The call can then be repeated.
    pub fn discard(config: &Config, disk: &RealDisk) -> Result<Option<String>, StorageError> {
        let mut aside = DiscardedDirs::default();
        files_of_other_ensemble(config)
            .iter()
            .try_for_each(|file| aside.move_path(file))?;
        database::discard(&data_dirs(config, disk), &mut aside)?;
        Ok(aside.describe())
    }
}
