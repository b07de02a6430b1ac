//! Finds the data of a container that has the volumes of another ZooKeeper image.
//!
//! Invariant: existing data is never ignored. If one place has data, the server uses it; if
//! several have, the server does not start. Nothing is moved.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use zkd_config::{Config, ConfigError, ConfigWarning, SourceLocation};
use zkd_replication::storage::IDENTITY_FILE;

/// The official image's directories for snapshots and for transaction logs.
const OFFICIAL_DIRS: [&str; 2] = ["data", "datalog"];
/// The same for Bitnami's and Confluent's images, after the highest directory that users mount.
const OTHER_DIRS: [(&str, [&str; 2]); 2] = [
    ("bitnami", ["zookeeper/data", "zookeeper/data"]),
    ("var/lib/zookeeper", ["data", "log"]),
];
const BITNAMI_CONFIG_FILE: &str = "opt/bitnami/zookeeper/conf/zoo.cfg";

/// The file system of a container.
pub(super) struct Volumes {
    root: PathBuf,
    mount_points: Vec<PathBuf>,
}

/// Directories for snapshots and for transaction logs, which may be the same.
type DataPlace = [PathBuf; 2];

impl Volumes {
    /// Reads the mounts of this process.
    pub(super) fn of_this_process() -> Self {
        let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
        let mounts = String::from_utf8_lossy(&mounts);
        let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        Self {
            root: PathBuf::from("/"),
            mount_points: points.map(PathBuf::from).collect(),
        }
    }

    /// Returns the `zoo.cfg` that was mounted for Bitnami's image, if there is one. Returns a
    /// warning if the file would hide data that an earlier release, which ignored it, has written.
    pub(super) fn bitnami_config_file(&self) -> Option<Result<PathBuf, ConfigWarning>> {
        let file = Some(self.root.join(BITNAMI_CONFIG_FILE)).filter(|file| file.is_file())?;
        let text = super::read_bytes(&file).unwrap_or_default();
        let parsed = Config::parse(&String::from_utf8_lossy(&text), "");
        let used = parsed.map(|(config, _)| [config.data_dir, config.data_log_dir]);
        let is_used = |dir: &Path| used.iter().flatten().any(|it| is_same_dir(it, dir));
        let mut dirs = OFFICIAL_DIRS.iter().map(|dir| self.root.join(dir));
        let Some(official) = dirs.find(|dir| has_data(dir) && !is_used(dir)) else {
            return Some(Ok(file));
        };
        let what = format!(
            "ignoring this file, because {} has data; mount it at /conf/zoo.cfg to apply it",
            official.display()
        );
        Some(Err(warning(&file, what)))
    }

    /// Points `config` at another image's volume, unless its own directories have data or were
    /// chosen by the user. Warns about each volume that stays unused.
    ///
    /// # Errors
    /// If several places have data.
    pub(super) fn select(&self, config: &mut Config) -> Result<Vec<ConfigWarning>, ConfigError> {
        let official = OFFICIAL_DIRS.map(|dir| self.root.join(dir));
        let own = [config.data_dir.clone(), config.data_log_dir.clone()];
        let mut others = self.other_places();

        // The logs follow the snapshots into a volume, unless they are elsewhere already.
        if let Some([_, log]) = others.iter().find(|place| place[0] == own[0])
            && own[1] == official[1]
            && !has_data(&own[1])
        {
            config.data_log_dir.clone_from(log);
        }

        others.retain(|place| !is_same_dir(&place[0], &own[0]));
        if own[0] == official[0] {
            // Bitnami's image applies ZOO_DATA_LOG_DIR too, so its logs may be in that directory.
            let own_log = Some(&own[1]).filter(|dir| !official.contains(dir));
            let is_filled = |dir: &PathBuf| Some(dir) != own_log && has_data(dir);
            let places = [&own].into_iter().chain(&others);
            let filled = Vec::from_iter(places.filter(|place| place.iter().any(is_filled)));
            if let [first, second, ..] = filled[..] {
                return Err(conflict(first, second));
            }

            let chosen = filled.first().copied().or(others.first());
            if let Some([data, log]) = chosen.filter(|place| **place != own) {
                config.data_dir.clone_from(data);
                config.data_log_dir.clone_from(own_log.unwrap_or(log));
            }
        }

        others.retain(|place| place[0] != config.data_dir && place[0] != config.data_log_dir);
        let warnings = others.iter().map(|[unused, _]| {
            let what = format!(
                "this volume is not used, because the data is in {} and {}. Unless you have \
                 mounted those, `compose down` loses the data; stop the server and move their \
                 version-2 into the volume",
                config.data_dir.display(),
                config.data_log_dir.display()
            );
            warning(unused, what)
        });
        let warnings = warnings.chain(self.missing_logs(config));
        Ok(warnings.chain(self.hidden_volume()).collect())
    }

    /// Warns if Confluent's volumes cover those directories of another volume in which the target
    /// `server` keeps the data. The covered files cannot be inspected.
    fn hidden_volume(&self) -> Option<ConfigWarning> {
        let (top, dirs) = OTHER_DIRS[1];
        let top = self.root.join(top);
        let is_mounted = |dir: &PathBuf| self.mount_points.contains(dir);
        let what = "this volume is not used, because other volumes cover its directories data and \
                    log, as in Confluent's image. If zkd's target `server` has written to it, that \
                    data is hidden now; go back to that target";
        let is_hidden = is_mounted(&top) && dirs.iter().all(|dir| is_mounted(&top.join(dir)));
        is_hidden.then(|| warning(&top, what.to_owned()))
    }

    /// Warns if Confluent's image has left only its snapshots. Unless both of its directories are
    /// mounted, it logs to an anonymous volume, which a container of another image does not get.
    fn missing_logs(&self, config: &Config) -> Option<ConfigWarning> {
        let (top, dirs) = OTHER_DIRS[1];
        let [data, log] = dirs.map(|dir| self.root.join(top).join(dir));
        let is_missing = config.data_dir == data
            && has_file(&data, "snapshot.")
            && !has_file(&data, IDENTITY_FILE)
            && !has_file(&config.data_log_dir, "log.");
        let what = format!(
            "this volume has no transaction logs, so the writes after its last snapshot are \
             missing. Confluent's image keeps them in a volume at {}; mount that volume too",
            log.display()
        );
        is_missing.then(|| warning(&data, what))
    }

    /// Returns the directories of the other images that are in a volume or have data. If only one
    /// of an image's two directories is, it holds all files, so that no write is lost. The
    /// files stay there if the other one is mounted later.
    fn other_places(&self) -> Vec<DataPlace> {
        let places = OTHER_DIRS.iter().filter_map(|(top, dirs)| {
            let top = self.root.join(top);
            let is_kept = |dir: &PathBuf| {
                let mut mounts = self.mount_points.iter();
                has_data(dir) || mounts.any(|at| at.starts_with(&top) && dir.starts_with(at))
            };
            let kept = Vec::from_iter(dirs.iter().map(|dir| top.join(dir)).filter(is_kept));
            let with_logs = kept.iter().rfind(|dir| has_file(dir, "log."));
            let with_snapshots = kept.iter().find(|dir| has_file(dir, "snapshot."));
            Some([
                with_snapshots.or(kept.first())?.clone(),
                with_logs.or(kept.last())?.clone(),
            ])
        });
        places.collect()
    }
}

/// Returns true if `dir` has files of a server, or may have but is unreadable.
fn has_data(dir: &Path) -> bool {
    match fs::read_dir(dir.join("version-2")) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    }
}

fn has_file(dir: &Path, prefix: &str) -> bool {
    let entries = fs::read_dir(dir.join("version-2")).into_iter().flatten();
    (entries.flatten()).any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
}

fn is_same_dir(one: &Path, other: &Path) -> bool {
    let identity = |dir| fs::metadata(dir).ok().map(|it| (it.dev(), it.ino()));
    one == other || identity(one).is_some() && identity(one) == identity(other)
}

fn conflict(first: &DataPlace, [data, log]: &DataPlace) -> ConfigError {
    let filled = first.iter().find(|dir| has_data(dir)).unwrap_or(&first[0]);
    let (filled, data, log) = (filled.display(), data.display(), log.display());
    let what = format!(
        "this volume and {filled} both have data; to serve the volume, set ZOO_DATA_DIR={data} and \
         ZOO_DATA_LOG_DIR={log}; to serve {filled}, remove the volume from the container"
    );
    ConfigError::without_line_number(&data.to_string(), what)
}

fn warning(path: &Path, what: String) -> ConfigWarning {
    let place = SourceLocation::without_line(&path.display().to_string());
    ConfigWarning { place, what }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BITNAMI: &str = "bitnami/zookeeper/data";
    const DATA: &str = "var/lib/zookeeper/data";
    const LOG: &str = "var/lib/zookeeper/log";

    fn container(mounts: &[&str], filled: &[&str]) -> (tempfile::TempDir, Volumes) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_owned();
        for name in filled {
            fs::create_dir_all(root.join(name).join("version-2/identity")).unwrap();
        }
        let mount_points = mounts.iter().map(|name| root.join(name)).collect();
        (dir, Volumes { root, mount_points })
    }

    /// Returns the selected directories and the number of warnings.
    fn select(volumes: &Volumes, own: [&str; 2]) -> Result<([String; 2], usize), ConfigError> {
        let mut config = Config {
            data_dir: volumes.root.join(own[0]),
            data_log_dir: volumes.root.join(own[1]),
            ..Config::default()
        };
        let warnings = volumes.select(&mut config)?;
        let name = |dir: PathBuf| {
            dir.strip_prefix(&volumes.root)
                .unwrap()
                .display()
                .to_string()
        };
        let dirs = [config.data_dir, config.data_log_dir].map(name);
        Ok((dirs, warnings.len()))
    }

    fn selected(dirs: [&str; 2], warnings: usize) -> Result<([String; 2], usize), ConfigError> {
        Ok((dirs.map(str::to_owned), warnings))
    }

    #[test]
    fn serves_the_only_place_with_data_and_otherwise_the_volume() {
        for (mounts, dirs) in [
            (&["bitnami"][..], [BITNAMI, BITNAMI]),
            (&["bitnami/zookeeper"], [BITNAMI, BITNAMI]),
            (&[BITNAMI], [BITNAMI, BITNAMI]),
            (&["var/lib/zookeeper"], [DATA, LOG]),
            (&[DATA, LOG], [DATA, LOG]),
            (&[DATA], [DATA, DATA]),
            (&[LOG], [LOG, LOG]),
        ] {
            let with = |filled: &[&str]| select(&container(mounts, filled).1, OFFICIAL_DIRS);
            assert_eq!(with(&[]), selected(dirs, 0), "{mounts:?}");
            for (volume, official) in dirs.into_iter().zip(OFFICIAL_DIRS) {
                assert_eq!(with(&[volume]), selected(dirs, 0), "{mounts:?}");
                assert_eq!(with(&[official]), selected(OFFICIAL_DIRS, 1), "{mounts:?}");
                let error = with(&[volume, official]).unwrap_err().to_string();
                assert!(error.contains("both have data"), "{error}");
            }
        }
    }

    #[test]
    fn finds_confluents_logs_or_warns() {
        for (mounts, other_file, dirs, warnings) in [
            (&[DATA][..], (DATA, "currentEpoch"), [DATA, DATA], 1),
            (&[DATA], (DATA, "identity"), [DATA, DATA], 0),
            (&[DATA, LOG], (DATA, "currentEpoch"), [DATA, LOG], 1),
            (&[DATA, LOG], (DATA, "log.1"), [DATA, DATA], 0),
            (&[DATA, LOG], (LOG, "log.1"), [DATA, LOG], 0),
        ] {
            let (_dir, volumes) = container(mounts, &[]);
            for (dir, name) in [(DATA, "snapshot.0"), other_file] {
                fs::create_dir_all(volumes.root.join(dir).join("version-2").join(name)).unwrap();
            }
            assert_eq!(select(&volumes, OFFICIAL_DIRS), selected(dirs, warnings));
        }
    }

    #[test]
    fn confluents_target_finds_the_data_of_the_target_server_or_warns() {
        for used in [DATA, LOG] {
            let (_dir, volumes) = container(&[DATA, LOG], &[used]);
            for name in ["snapshot.0", "log.1"] {
                fs::write(volumes.root.join(used).join("version-2").join(name), "").unwrap();
            }
            assert_eq!(select(&volumes, OFFICIAL_DIRS), selected([used, used], 0));
        }
        let (_dir, volumes) = container(&["var/lib/zookeeper", DATA, LOG], &[]);
        assert_eq!(select(&volumes, OFFICIAL_DIRS), selected([DATA, LOG], 1));
    }

    #[test]
    fn other_mounts_are_no_data_volumes() {
        let (_dir, volumes) = container(&["", "var", "bitnami/zookeeper/certs"], &[]);
        assert_eq!(select(&volumes, OFFICIAL_DIRS), selected(OFFICIAL_DIRS, 0));
    }

    #[test]
    fn keeps_the_directories_that_the_user_chose() {
        let (_dir, volumes) = container(&["bitnami"], &[BITNAMI, "logs"]);
        for (own, dirs, warnings) in [
            (["data", "logs"], [BITNAMI, "logs"], 0),
            (["data", "data"], [BITNAMI, BITNAMI], 0),
            ([BITNAMI, "datalog"], [BITNAMI, BITNAMI], 0),
            ([BITNAMI, "logs"], [BITNAMI, "logs"], 0),
            (["other", "logs"], ["other", "logs"], 1),
        ] {
            assert_eq!(select(&volumes, own), selected(dirs, warnings), "{own:?}");
        }
        let own = [BITNAMI, "datalog"];
        let (_dir, volumes) = container(&["bitnami"], &own);
        assert_eq!(select(&volumes, own), selected(own, 0));
    }

    #[test]
    fn one_volume_at_both_paths_is_no_conflict() {
        let (_dir, volumes) = container(&[BITNAMI], &[BITNAMI]);
        std::os::unix::fs::symlink(BITNAMI, volumes.root.join("data")).unwrap();
        assert_eq!(select(&volumes, OFFICIAL_DIRS), selected(OFFICIAL_DIRS, 0));
    }

    #[test]
    fn bitnamis_file_does_not_hide_earlier_data() {
        for (filled, dirs, is_used) in [
            (&[BITNAMI][..], [BITNAMI, BITNAMI], true),
            (&["data"], [BITNAMI, BITNAMI], false),
            (&["data"], ["data", "data"], true),
            (&OFFICIAL_DIRS, ["data", "data"], false),
            (&OFFICIAL_DIRS, OFFICIAL_DIRS, true),
        ] {
            let (_dir, volumes) = container(&[], filled);
            assert_eq!(volumes.bitnami_config_file(), None);
            let file = volumes.root.join(BITNAMI_CONFIG_FILE);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            let [data, log] = dirs.map(|dir| volumes.root.join(dir).display().to_string());
            fs::write(file, format!("dataDir={data}\ndataLogDir={log}\n")).unwrap();
            assert_eq!(volumes.bitnami_config_file().unwrap().is_ok(), is_used);
        }
    }
}
