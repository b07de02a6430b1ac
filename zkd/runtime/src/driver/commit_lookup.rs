//! Searches the transaction log for a learner's last commit, on a background thread.

use parking_lot::Mutex;
use zkd_proto::log;
use zkd_replication::peer::Input;
use zkd_replication::storage::RealDisk;
use zkd_replication::zab::CommitLookup;

use super::RuntimeDriver;
use crate::inbox::DriverSender;
use crate::storage::Job;

impl RuntimeDriver {
    /// Starts `lookup`, and reports its result as [`Input::CommitLookedUp`].
    pub(super) fn look_up_commit(&self, CommitLookup { link, zxid, until }: CommitLookup) {
        let search = self.commit_search.clone();
        let is_wanted = self.links.watch_read(link, true);

        let look_up = move |disk: &RealDisk, driver: &DriverSender, old_files: &Mutex<()>| {
            let _old_files = old_files.lock();
            let result = search.is_missing(disk, (zxid, until), is_wanted);
            if let Err(error) = &result {
                log::warn!(
                    %error,
                    "failed to look up a learner's last commit, {zxid}, in the transaction log; \
                     sending a SNAP without that check"
                );
            }
            driver.send_input(Input::CommitLookedUp(link, result.unwrap_or(false)));
        };
        self.storage
            .push(Job::Background("history", Box::new(look_up)));
    }
}
