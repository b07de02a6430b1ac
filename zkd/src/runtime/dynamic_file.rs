//! The ensemble as it was changed, kept beside `zoo.cfg` as Apache ZooKeeper keeps it.
//!
//! A server that forgot a change would go back to the old list at its next start, and with others as forgetful it could make a
//! quorum that is none. So where the folder of `zoo.cfg` cannot be written, as in most containers, the files lie in `dataDir`
//! (Apache logs an error and forgets), and the newest of them counts whatever `zoo.cfg` points to.
//!
//! Counterpart: `QuorumPeer.setQuorumVerifier`, `setLastSeenQuorumVerifier`.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use tracing::{info, warn};

use crate::config::{
    Config, Membership, dynamic_file_name, dynamic_file_version, dynamic_text, static_text,
};
use crate::quorum::View;
use crate::storage::StorageError;

/// Ends the name of the file with a change that is under way.
const NEXT: &str = ".dynamic.next";

/// In `dataDir`: the servers whose data these are. Nothing in ZooKeeper's own files or packets names an ensemble.
const OWNER: &str = "zoo.cfg.dynamic.owner";

/// Makes `config.servers` and the change that is under way durable. `is_new`: the former has changed.
pub(super) fn keep(
    config: &Config,
    is_new: bool,
    next: Option<&Membership>,
) -> Result<(), StorageError> {
    if is_new {
        let ending = dynamic_file_name("", config.servers.version);
        let path = write_somewhere(config, &ending, &dynamic_text(&config.servers))?;
        info!("the ensemble is kept in {}", path.display());
        let owner = config.data_dir.join(OWNER);
        if config.reconfig_enabled
            && let Err(error) = write(&owner, dynamic_text(&config.servers).as_bytes(), None)
        {
            warn!(%error, "{} cannot be written", owner.display());
        }
        if let Err(error) = point_to(config, &path) {
            warn!(%error, "{} cannot be rewritten: zkd finds {} by itself, Apache ZooKeeper would not", config.file, path.display());
        }
    }
    let text = next.map(|next| format!("{}\nversion={:x}", dynamic_text(next), next.version));
    let written = text
        .map(|text| write_somewhere(config, NEXT, &text))
        .transpose()?;
    for path in homes(config).map(|home| ending_in(&home, NEXT)) {
        if Some(&path) != written.as_ref() && path.exists() {
            let removed =
                fs::remove_file(&path).and_then(|()| File::open(folder(&path))?.sync_all());
            removed.map_err(|source| StorageError::Io {
                action: "remove",
                path,
                source,
            })?;
        }
    }
    Ok(())
}

/// What the names of the files begin with, the better place first.
fn homes(config: &Config) -> [PathBuf; 2] {
    [PathBuf::from(&config.file), config.data_dir.join("zoo.cfg")]
}

fn write_somewhere(config: &Config, ending: &str, text: &str) -> Result<PathBuf, StorageError> {
    let [beside, path] = homes(config).map(|home| ending_in(&home, ending));
    // Without a file the folder is that of a container's image, and gone with the container.
    if Path::new(&config.file).exists() && write(&beside, text.as_bytes(), None).is_ok() {
        return Ok(beside);
    }
    match write(&path, text.as_bytes(), None) {
        Ok(()) => Ok(path),
        Err(source) => Err(StorageError::Io {
            action: "write",
            path,
            source,
        }),
    }
}

/// Lets `zoo.cfg` name the dynamic file. That of a server which is no member stays: only there are its own addresses.
fn point_to(config: &Config, dynamic: &Path) -> io::Result<()> {
    let file = fs::canonicalize(&config.file);
    let (true, Some(mine), Ok(file)) = (config.reconfig_enabled, config.my_spec(), file) else {
        return Ok(());
    };
    let (text, like) = (fs::read_to_string(&file)?, fs::metadata(&file)?);
    let backup = ending_in(Path::new(&config.file), ".bak");
    if config.dynamic_config_file.is_none() && !backup.exists() {
        write(&backup, text.as_bytes(), Some(&like))?;
    }
    let dynamic = std::path::absolute(dynamic)?.display().to_string();
    write(
        &file,
        static_text(&text, &dynamic, mine).as_bytes(),
        Some(&like),
    )
}

/// All or nothing, and durable. It can be read by those who can read `like`: a `zoo.cfg` may hold passwords.
fn write(path: &Path, bytes: &[u8], like: Option<&Metadata>) -> io::Result<()> {
    let beside = ending_in(path, ".tmp");
    let mut file = File::create(&beside)?;
    if let Some(like) = like {
        file.set_permissions(like.permissions())?;
    }
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&beside, path)?;
    File::open(folder(path))?.sync_all()
}

fn ending_in(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn folder(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    }
}

/// The ensemble that counts at a start, and the change of it that was under way. Lists that differ are a change by
/// `reconfig` where that is in use; elsewhere somebody has edited `zoo.cfg` since, who has the last word.
///
/// # Errors
/// A file that counts cannot be read.
pub(super) fn kept(config: &Config) -> Result<(Membership, Option<View>), String> {
    let mut members = config.servers.clone();
    if !config.is_distributed() {
        return Ok((members, None));
    }
    let may_differ = config.reconfig_enabled || config.dynamic_config_file.is_some();
    let latest = homes(config).iter().filter_map(|home| newest(home)).max();
    if let Some((version, path)) = latest.filter(|(version, _)| *version > members.version)
        && let Some(view) = read(&path)?
    {
        let newer = view
            .at_version(version)
            .members()
            .clone()
            .with_addresses_of(&members);
        if may_differ || newer.has_same_servers(&members) {
            info!(
                "the ensemble is that of {}, which is newer than what {} says",
                path.display(),
                config.file
            );
            members = newer;
        } else {
            warn!(
                "{} is passed over, {} counts: its servers are others, and reconfigEnabled is false",
                path.display(),
                config.file
            );
        }
    }
    // A list that came with the data cannot speak for them.
    let beside = newest(Path::new(&config.file)).and_then(|(_, path)| read(&path).ok()?);
    refuse_foreign(
        config,
        beside.as_ref().map_or(&config.servers, View::members),
    )?;
    let mut next = None;
    for home in homes(config).iter().filter(|_| may_differ) {
        let newest = next.as_ref().map_or(members.version, View::version);
        next = read(&ending_in(home, NEXT))?
            .filter(|view| view.version() > newest)
            .or(next);
    }
    Ok((members, next))
}

/// Data of an ensemble that has no server in common with this one would be thrown away, or take the place of everybody's.
fn refuse_foreign(config: &Config, kept: &Membership) -> Result<(), String> {
    let path = config.data_dir.join(OWNER);
    let Some(owner) = read(&path)?.filter(|_| config.reconfig_enabled) else {
        return Ok(());
    };
    let ours: Vec<_> = [&config.servers, kept]
        .into_iter()
        .flat_map(places)
        .collect();
    let theirs: Vec<_> = places(owner.members()).collect();
    if theirs.is_empty() || theirs.iter().any(|place| ours.contains(place)) {
        return Ok(());
    }
    Err(format!(
        "{}: these data are of another ensemble, with servers at {}; {} names none of them. Expected this ensemble's \
         data or none; if they are meant to move here, remove the files zoo.cfg.dynamic.* from that folder",
        config.data_dir.display(),
        theirs.join(", "),
        config.file
    ))
}

fn places(members: &Membership) -> impl Iterator<Item = String> {
    let addresses = members
        .servers
        .values()
        .flat_map(|server| &server.addresses);
    addresses
        .filter(|at| at.host != "0.0.0.0")
        .map(|at| format!("{}:{}", at.host, at.quorum_port))
}

fn read(path: &Path) -> Result<Option<View>, String> {
    let why = match fs::read_to_string(path).map(|text| View::parse(&text)) {
        Ok(Ok(view)) => return Ok(Some(view)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "{}: no list of servers ({why}); copy this file from another server of the ensemble, or remove it while the others serve",
        path.display()
    ))
}

/// The dynamic file with the highest version.
fn newest(home: &Path) -> Option<(i64, PathBuf)> {
    let name = home.file_name()?.to_str()?;
    let entries = fs::read_dir(folder(home)).ok()?.flatten();
    entries
        .filter_map(|entry| {
            Some((
                dynamic_file_version(name, entry.file_name().to_str()?)?,
                entry.path(),
            ))
        })
        .max()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const THREE: &str = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
    const OTHERS: &str = "server.2=b:1:2\nserver.3=c:1:2\n";
    const ENABLED: &str = "reconfigEnabled=true\n";

    fn config(folder: &Path, more: &str) -> Config {
        let (file, data) = (folder.join("zoo.cfg"), folder.join("data"));
        let text = format!(
            "dataDir={}\nclientPort=2181\ninitLimit=9\nsyncLimit=5\n{more}{THREE}",
            data.display()
        );
        fs::create_dir_all(data).unwrap();
        fs::write(&file, &text).unwrap();
        let (config, _) = Config::parse(&text, file.to_str().unwrap()).unwrap();
        config.with_my_id("1", "myid").unwrap().0
    }

    fn members(text: &str, version: i64) -> Membership {
        Membership {
            version,
            ..Membership::parse_text(text).unwrap()
        }
    }

    fn change(config: &Config, servers: Membership, next: Option<&Membership>) {
        keep(
            &Config {
                servers,
                ..config.clone()
            },
            true,
            next,
        )
        .unwrap();
    }

    #[test]
    fn what_is_kept_counts_at_the_next_start_wherever_it_could_be_written() {
        for is_writable in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let mut config = config(folder.path(), ENABLED);
            if !is_writable {
                config.file = "/proc/version".to_owned();
            }
            assert_eq!(kept(&config), Ok((config.servers.clone(), None)));
            let (first, second) = (members(THREE, 9), members(OTHERS, 16));
            change(&config, first.clone(), Some(&second));
            assert_eq!(kept(&config), Ok((first, View::new(second.clone()).ok())));
            change(&config, second.clone(), None);
            assert_eq!(
                kept(&config),
                Ok((second, None)),
                "a server that was removed knows it"
            );
            assert_eq!(
                folder.path().join("zoo.cfg.dynamic.10").exists(),
                is_writable
            );
        }
    }

    #[test]
    fn the_data_of_another_ensemble_are_refused() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, theirs] = folders
            .each_ref()
            .map(|folder| config(folder.path(), ENABLED));
        change(&theirs, members("server.1=x:1:2\nserver.2=y:1:2", 9), None);
        assert!(kept(&theirs).is_ok(), "all its servers were replaced");
        let refused = kept(&Config {
            data_dir: theirs.data_dir,
            ..ours
        })
        .unwrap_err();
        assert!(
            refused.contains("another ensemble, with servers at x:1, y:1"),
            "{refused}"
        );
    }

    #[test]
    fn zoo_cfg_points_to_the_list_and_stays_secret() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path(), ENABLED);
        fs::set_permissions(&config.file, fs::Permissions::from_mode(0o600)).unwrap();
        change(&config, members(THREE, 9), None);
        for (name, ending) in [("zoo.cfg", "/zoo.cfg.dynamic.9\n"), ("zoo.cfg.bak", THREE)] {
            let path = folder.path().join(name);
            assert!(fs::read_to_string(&path).unwrap().ends_with(ending));
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn a_list_that_somebody_edited_has_the_last_word_unless_clients_may_change_it() {
        let folder = tempfile::tempdir().unwrap();
        let edited = config(folder.path(), "");
        change(&edited, members(OTHERS, 7), None);
        assert_eq!(kept(&edited).unwrap().0, edited.servers);
        let dynamic = config(folder.path(), ENABLED);
        assert_eq!(kept(&dynamic).unwrap().0.version, 7);
        for text in ["server.1", "\u{0}", ""] {
            fs::write(dynamic_file_name(&edited.file, 7), text).unwrap();
            assert!(
                kept(&dynamic).unwrap_err().contains("dynamic.7: no list"),
                "{text}"
            );
        }
    }
}
