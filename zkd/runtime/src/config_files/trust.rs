//! Decides as which user this process may run the code in a file.
//!
//! Invariant: code runs as a user only if no one but that user and root can change or replace it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{User, getegid, geteuid};
use zkd_config::ConfigError;

/// Maximum depth of nested symbolic links.
const LINK_DEPTH_MAX: usize = 16;

/// Group of a user who has no entry in the user database.
const NO_GROUP: u32 = 65534;

/// User and group with which a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Account {
    /// Returns the account of this process.
    pub(super) fn current() -> Self {
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        Self { uid, gid }
    }

    fn of_user(uid: u32) -> Self {
        let user = User::from_uid(uid.into()).ok().flatten();
        let gid = user.map_or(NO_GROUP, |user| user.gid.as_raw());
        Self { uid, gid }
    }
}

/// Returns the account that may run all of `scripts`: that of this process or, for root, that of
/// the one other user who can change them.
///
/// # Errors
/// A clause that names a file or directory that a further user can write.
pub(super) fn account_for(scripts: &[&Path]) -> Result<Account, String> {
    let parts = scripts.iter().flat_map(|script| script.ancestors());
    let mut owners = parts.filter_map(|part| Some(fs::metadata(part).ok()?.uid()));
    let owner = owners.find(|uid| *uid != 0).filter(|_| geteuid().is_root());
    let account = owner.map_or_else(Account::current, Account::of_user);
    for script in scripts {
        check_trusted(script, account)?;
    }
    Ok(account)
}

/// Checks the file at `path`, the directories above it and the targets of the links among them.
///
/// # Errors
/// A clause that names the first of them that another user than root and `account` can write.
fn check_trusted(path: &Path, account: Account) -> Result<(), String> {
    let absolute = std::path::absolute(path).map_err(|error| error.to_string())?;
    check_ancestors(&absolute, account, 0)
}

/// Keeps a command of root from using a `krb5.conf` that another user can write, because that file
/// can name libraries to load.
///
/// # Errors
/// If this process is root's and the file is not trusted.
pub(super) fn screen_krb5_conf(file: &mut Option<PathBuf>) -> Result<(), ConfigError> {
    let Some(path) = file.as_mut().filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    // A missing file could be created later, and the library splits a name at each colon.
    if !path.exists() || path.to_string_lossy().contains(':') {
        *path = "/dev/null".into();
        return Ok(());
    }
    check_trusted(path, Account::current()).map_err(|cause| {
        let what = format!(
            "root does not use this Kerberos configuration, because {cause}; run the command as \
             the server's user"
        );
        ConfigError::without_line_number(&path.display().to_string(), what)
    })
}

fn check_ancestors(path: &Path, account: Account, depth: usize) -> Result<(), String> {
    for part in path.ancestors() {
        let name = part.display();
        let file = fs::symlink_metadata(part).map_err(|error| format!("{name}: {error}"))?;

        let is_other_owner = file.uid() != 0 && file.uid() != account.uid;
        let writable_bits = if file.gid() == account.gid {
            0o002
        } else {
            0o022
        };
        // In a sticky directory, only its owner can replace a file.
        let ignores_mode = file.is_symlink() || file.is_dir() && file.mode() & 0o1000 != 0;
        let is_shared = file.mode() & writable_bits != 0 && !ignores_mode;
        if (is_other_owner || is_shared) && !is_provided_read_only(part) {
            return Err(match is_other_owner {
                true => format!("{name} belongs to another user (uid {})", file.uid()),
                false => format!("other users can write to {name}"),
            });
        }

        if let Ok(target) = fs::read_link(part) {
            if depth == LINK_DEPTH_MAX {
                return Err(format!("{name} leads through too many symbolic links"));
            }
            check_ancestors(&part.with_file_name("").join(target), account, depth + 1)?;
        }
    }
    Ok(())
}

/// Returns true for a file on a read-only mount, such as a container's configuration volume. Its
/// owner and mode are then those of the administrator's host. Root makes no such exception.
fn is_provided_read_only(path: &Path) -> bool {
    !geteuid().is_root() && statvfs(path).is_ok_and(|it| it.flags().contains(FsFlags::ST_RDONLY))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn file_is_untrusted_if_others_can_change_or_replace_it() {
        let (shared, private) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (file, link) = (shared.path().join("java.env"), private.path().join("link"));
        fs::write(&file, "").unwrap();
        symlink(&file, &link).unwrap();
        for (directory_mode, file_mode, is_trusted) in [
            (0o755, 0o644, true),
            (0o755, 0o646, false),
            (0o777, 0o644, false),
            (0o1777, 0o644, true),
        ] {
            fs::set_permissions(&shared, fs::Permissions::from_mode(directory_mode)).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(file_mode)).unwrap();
            for path in [&file, &link] {
                assert_eq!(
                    account_for(&[path]).is_ok(),
                    is_trusted,
                    "{directory_mode:o} {file_mode:o}"
                );
            }
        }
    }
}
