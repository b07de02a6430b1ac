//! Old method and constant names of the types in `supervisor`.

use super::*;

#[doc(hidden)]
impl Connection {
    forward!(launch_to_measure => launch_for_benchmark(net: NetKind) -> Result<Self, LabError>);
    forward!(ender => write_half_closer(&self) -> Result<impl FnOnce() + Send + use<>, LabError>);
    forward!(wait_closed => wait_for_supervisor_exit(self));
}

#[doc(hidden)]
impl LabDir {
    forward!(note => save_cleanup_list(&self, belongings: &CleanupList) -> Result<(), LabError>);
}

#[doc(hidden)]
impl ProgressSink {
    forward!(tell => send(&self, news: ProgressMessage));
}

#[doc(hidden)]
impl RuntimeDir {
    forward!(home => lab_dir(&self, name: &str) -> Result<LabDir, LabError>);
    forward!(last_words => startup_logs_dir(&self, lab: &str) -> Result<PathBuf, LabError>);
    forward!(labs => list_running_and_clean_up(&self) -> Result<Vec<String>, LabError>);
    forward!(sweep_after => clean_up_after_supervisor(
        supervisor: nix::unistd::Pid
    ) -> Result<(), LabError>);
    forward!(claim => create_and_lock_lab_dir(
        &self, name: &str, cleanup: &CleanupList
    ) -> Result<(LabDir, crate::supervisor::lab_dir::LabLock), LabError>);
}
