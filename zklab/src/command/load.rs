//! `zklab load`: runs a workload against the ensemble and records its history.

use super::{Context, delete_all};
use crate::cli::LoadArgs;
use crate::clock::now_us;
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::load::{self, LoadConfig, LoadHandle, OpMix};
use crate::report::terminal::history as report;
use crate::report::terminal::progress::Progress;
use crate::supervisor::protocol::{LabInfo, Request};

pub(super) fn run(context: &mut Context, args: LoadArgs) -> Result<Exit, LabError> {
    let mix = OpMix::parse(&args.mix)?;
    if let Some(name) = args.name {
        context.lab = name;
    }
    let info: LabInfo = context.request(&Request::Info)?;
    let addresses = info.addresses()?;
    let seed = args.seed.unwrap_or_else(now_us);
    let plan = LoadConfig {
        lab: info.lab,
        addresses,
        clients: args.clients,
        via: args.via,
        rate: args.rate,
        mix,
        for_: args.for_,
        session_timeout: args.session_timeout,
        history: args.history,
        seed,
    };
    context.out.detail(&format!("seed {seed:#x}"));
    let servers = plan.addresses.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let (summary, left) = {
        let progress = Progress::start(&context.out, "running the workload");
        let summary = runtime.block_on(load::run(&plan, &LoadHandle::default()))?;
        progress.set_message("deleting the workload's znodes");
        // Without a final state no server is serving, so the znodes cannot be deleted.
        let keeps = args.keep || summary.end.is_none();
        let left =
            keeps || !runtime.block_on(delete_all::connect_and_delete(&servers, &summary.root));
        (summary, left)
    };
    report::load(
        &context.out,
        seed,
        &plan.history.display().to_string(),
        &summary,
        left,
    );
    if summary.ok == 0 {
        return Ok(Exit::Missed);
    }
    Ok(Exit::Ok)
}
