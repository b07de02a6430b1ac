//! Runs one case, and writes its run directory. [`run_at`] has the whole course.
//!
//! Two things vary. The [`Place`] is where the servers run: `local` has the phases for a lab on this
//! host, and `cluster` those for pods. The [`Driver`] decides when the faults come and when they end.

mod cluster;
mod driver;
mod local;
mod recording;
mod settle;
mod site;
mod stop;

use zklab_base::error::{ErrorContext, LabError};

use self::cluster::ClusterSite;
pub use self::driver::Driver;
use self::local::LocalSite;
use self::recording::CaseRun;
use self::site::Site;
pub use self::stop::StopConditions;
use crate::artifacts::record::RunRecord;
use crate::case::{Case, Place};

/// Runs a case and writes its run directory.
///
/// # Errors
/// Fails if the run directory cannot be written or the user's command cannot be started. Failures
/// of the lab or the cluster are reported in the verdict instead.
pub fn run(case: &Case, driver: Driver<'_>, stop: &StopConditions) -> Result<RunRecord, LabError> {
    let _activity = case.progress.begin("checking and saving the results");
    let mut run = CaseRun::begin(case, driver, stop)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let result = runtime.block_on(async {
        match &case.place {
            Place::New | Place::Existing(_) => run_at(LocalSite::new(&run)?, &mut run).await,
            Place::Cluster(target) => run_at(ClusterSite::new(target)?, &mut run).await,
        }
    });
    // A step that was cut short may still be waiting for a lab that keeps running.
    runtime.shutdown_background();

    result?;
    run.finish()
}

/// The course of a case: prepare, drive, settle, save and judge.
async fn run_at(mut site: impl Site, run: &mut CaseRun<'_>) -> Result<(), LabError> {
    // A failure of a cluster ends the experiment at once.
    let failure = site.failure();
    let experiment = async {
        // Start the lab, the workload and the monitors.
        let stage = site.prepare(run).await?;
        // Inject the faults.
        let outcome = run.driver.drive(&stage.executor, run.stop, &run.dir).await;
        // Heal them, wait for the servers to converge, and stop the workload.
        settle::settle(run, stage, outcome).await?;
        // A cluster may have changed meanwhile.
        site.check_unchanged().await
    };
    let result = tokio::select! {
        biased;
        error = failure => Err(error),
        result = experiment => result,
    };

    match result {
        Ok(()) => {
            // Inspect the servers' files, and write the events and the logs to the run directory.
            let facts = site.save(run).await?;
            // Add `facts.json`, and have `verdict::compute` judge the saved files.
            run.judge(facts)?;
            // Keep the evidence of a failure, and stop a lab that the case has started.
            site.tear_down(run).await
        }
        Err(error) => site.abort(run, error).await,
    }
}
