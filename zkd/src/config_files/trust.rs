//! Decides whether this process may run the code in a file.
//!
//! Invariant: a file is trusted only if no less privileged user can change or replace it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{getegid, geteuid};

use crate::config::ConfigError;

/// Maximum depth of nested symbolic links.
const LINK_DEPTH_MAX: usize = 16;

/// Checks the file at `path`, the directories above it and the targets of the links among them.
///
/// # Errors
/// A clause that names the first of them that another user can write.
pub(super) fn check_trusted(path: &Path) -> Result<(), String> {
    let absolute = std::path::absolute(path).map_err(|error| error.to_string())?;
    check_ancestors(&absolute, 0)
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
    check_trusted(path).map_err(|cause| {
        let what = format!(
            "root does not use this Kerberos configuration, because {cause}; run the command as \
             the server's user"
        );
        ConfigError::without_line_number(&path.display().to_string(), what)
    })
}

fn check_ancestors(path: &Path, depth: usize) -> Result<(), String> {
    for part in path.ancestors() {
        let name = part.display();
        let file = fs::symlink_metadata(part).map_err(|error| format!("{name}: {error}"))?;
        let is_other_owner = file.uid() != 0 && file.uid() != geteuid().as_raw();
        let writable_bits = if file.gid() == getegid().as_raw() {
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
            check_ancestors(&part.with_file_name("").join(target), depth + 1)?;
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
                    check_trusted(path).is_ok(),
                    is_trusted,
                    "{directory_mode:o} {file_mode:o}"
                );
            }
        }
    }
}
