//! Selects the lab that a run targets: the one named on the command line, or else a new one.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::sync::Arc;

use serde_json::Value;
use zkd_proto::prng::Prng;
use zklab_base::error::LabError;
use zklab_ensemble::load::{ConnectionSettings, SubtreeClient};
use zklab_ensemble::supervisor::protocol::{INTERCEPTION_NOTE, LabInfo, Request};
use zklab_scenario::{Case, ExistingLab, Plan};

use crate::context::{Context, call_supervisor, hangup};

/// Returns the existing lab that `-L` names, or `None` if the run should start a new lab.
///
/// A lab named only by `ZKLAB_LAB` is not used, because the user may have forgotten an earlier
/// `zklab env`; a note is printed instead. `new_lab_options` lists the given options that
/// conflict with `-L`.
pub(crate) fn select_existing_lab(
    context: &Context,
    new_lab_options: &[&str],
) -> Result<Option<ExistingLab>, LabError> {
    let name = &context.lab;
    if !context.is_lab_explicit {
        if std::env::var_os("ZKLAB_LAB").is_some_and(|lab| !lab.is_empty()) {
            context.out.stderr_line(&format!(
                "using a new lab; to use lab {name} (from ZKLAB_LAB), add -L {name}"
            ));
        }
        return Ok(None);
    }
    if let Some(option) = new_lab_options.first() {
        let cause =
            format!("{option} applies only to a new lab, but -L {name} selects a running one");
        return Err(LabError::usage(cause).hint("remove one of the two options"));
    }
    let lab = ExistingLab::inspect(name)?;
    hangup::fail_when_lab_stops(context, hangup::interrupt_self)?;
    Ok(Some(lab))
}

/// Has the lab that `-L` names intercept disk calls if a step needs that. The servers restart for
/// it, which would disturb the run if it happened at that step.
pub(crate) fn prepare_disks(context: &Context, plan: &Plan) -> Result<(), LabError> {
    if context.is_lab_explicit
        && plan.step_needing_disk_intercept().is_some()
        && call_supervisor::<bool>(&context.lab, &Request::InterceptDisks)?
    {
        context.out.stderr_line(INTERCEPTION_NOTE);
    }
    Ok(())
}

/// Aborts a case: stops its activity and, if it ran on an existing lab, restores that lab.
pub(super) fn abort(case: &Case) {
    case.clean_up();
    delete_workload_znodes(case);
}

/// Deletes the workload's znodes if the case ran on an existing lab.
pub(crate) fn delete_workload_znodes(case: &Case) {
    let root = case
        .place
        .existing()
        .and_then(|existing| Some((existing, workload_root(case)?)));
    let Some((existing, root)) = root else { return };
    let addresses = call_supervisor::<LabInfo>(&existing.name, &Request::Info)
        .and_then(|info| info.addresses());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let login = crate::context::lab_login(&existing.name).unwrap_or_default();
    let access = Arc::new(ConnectionSettings::of_lab(&login));

    // If the lab has no quorum, the znodes remain.
    if let (Ok(addresses), Ok(runtime)) = (addresses, runtime) {
        runtime.block_on(async {
            let mut client = SubtreeClient::new(&addresses, &access, Prng::new(0));
            if !client.delete(&root).await {
                let lab = &existing.name;
                let _ = writeln!(
                    io::stderr(),
                    "warning: znodes are left; run `zklab -L {lab} cli deleteall {root}`"
                );
            }
            client.close().await;
        });
    }
}

/// Reads the workload's root znode from the header of the case's history.
fn workload_root(case: &Case) -> Option<String> {
    let history = File::open(case.folder.join("history.ndjson")).ok()?;
    let mut first = String::new();
    BufReader::new(history).read_line(&mut first).ok()?;
    let header: Value = serde_json::from_str(&first).ok()?;
    let root = header["root"].as_str()?;
    // Never delete anything but a workload's znodes, whatever the file contains.
    root.starts_with("/load-").then(|| root.to_owned())
}
