//! Follows a path as far as only root has decided where it leads, and keeps that directory open.
//!
//! The path of a container's volume on its host leads through directories that the server's user
//! cannot enter. A command that has switched to that user reaches the volume through the open
//! directory instead.
//!
//! Invariant: no link of another user is followed with root's privileges.

use std::fs::File;
use std::os::fd::IntoRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::fcntl::{AT_FDCWD, OFlag, openat, readlinkat};
use nix::sys::stat::Mode;

/// Maximum number of links in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Each alias that was created, with the path of its directory.
static ALIASES: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

/// A path that was followed up to its end, a missing name, or a link that is not root's.
pub(super) struct WalkedPath {
    dir: File,
    dir_path: PathBuf,
    /// The part of the path below `dir`.
    rest: PathBuf,
    /// The link at which the walk has ended.
    pub(super) foreign_link: Option<PathBuf>,
}

impl WalkedPath {
    /// Follows `path`. Returns `None` if the working directory cannot be opened.
    pub(super) fn new(path: &Path) -> Option<Self> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mut walked = Self {
            dir: openat(AT_FDCWD, ".", flags, Mode::empty()).ok()?.into(),
            dir_path: PathBuf::new(),
            rest: path.to_owned(),
            foreign_link: None,
        };

        let mut link_count = 0;
        loop {
            let mut components = walked.rest.components();
            let Some(name) = components.next().map(|name| name.as_os_str().to_owned()) else {
                break;
            };
            let rest = components.as_path().to_owned();
            let Ok(entry) = openat(&walked.dir, &*name, flags, Mode::empty()).map(File::from)
            else {
                break;
            };

            let metadata = entry.metadata().ok()?;
            if metadata.is_dir() {
                walked.dir = entry;
                walked.dir_path.push(name);
                walked.rest = rest;
            } else if !metadata.is_symlink() || link_count == LINKS_MAX {
                break;
            } else if metadata.uid() == 0 {
                link_count += 1;
                walked.rest = Path::new(&readlinkat(&entry, "").ok()?).join(rest);
            } else {
                walked.foreign_link = Some(walked.dir_path.join(name));
                break;
            }
        }
        Some(walked)
    }

    /// Returns another name for the path, which does not lead through the directories that were
    /// walked. It is valid until this process exits.
    pub(super) fn into_alias(self) -> PathBuf {
        let alias = format!("/proc/self/fd/{}", self.dir.into_raw_fd());
        let shown = match self.dir_path.as_os_str().is_empty() {
            true => ".".to_owned(),
            false => self.dir_path.display().to_string(),
        };

        let mut aliases = ALIASES.lock().expect("no holder of the lock panics");
        aliases.push((alias.clone(), shown));
        // One alias may be a prefix of another.
        aliases.sort_by_key(|(alias, _)| usize::MAX - alias.len());
        Path::new(&alias)
            .components()
            .chain(self.rest.components())
            .collect()
    }
}

/// Replaces each alias in `text` by the path that it stands for.
pub(super) fn without_aliases(text: &str) -> String {
    let mut text = text.to_owned();
    for (alias, path) in ALIASES.lock().expect("no holder of the lock panics").iter() {
        text = text.replace(alias, path);
    }
    text
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::unistd::Uid;

    use super::*;

    #[test]
    fn only_the_links_of_root_are_followed_and_as_many_as_linux_follows() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        std::fs::create_dir(dir.join("0")).unwrap();

        for count in 1..=LINKS_MAX + 2 {
            let link = dir.join(count.to_string());
            symlink((count - 1).to_string(), &link).unwrap();

            let walked = WalkedPath::new(&link).unwrap();
            if Uid::effective().is_root() {
                assert_eq!(walked.dir_path == dir.join("0"), link.is_dir(), "{count}");
            } else {
                assert_eq!(walked.foreign_link, Some(link));
            }
        }
    }
}
