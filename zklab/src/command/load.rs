//! `zklab load`: runs a workload against the ensemble and records its history.

use super::{Context, prune};
use crate::cli::LoadArgs;
use crate::clock::now_us;
use crate::failure::{Context as _, Exit, Failure};
use crate::load::{self, Mix, Plan, Reins};
use crate::report::history as report;
use crate::report::progress::Progress;
use crate::supervisor::protocol::{Info, Request};

pub(super) fn run(context: &mut Context, args: LoadArgs) -> Result<Exit, Failure> {
    let mix = Mix::parse(&args.mix)?;
    if let Some(name) = args.name {
        context.lab = name;
    }
    let info: Info = context.ask(&Request::Info)?;
    let addresses = info.addresses()?;
    let seed = args.seed.unwrap_or_else(now_us);
    let plan = Plan {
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
    context.out.doing(&format!("seed {seed:#x}"));
    let servers = plan.addresses.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let (summary, left) = {
        let progress = Progress::start(&context.out, "running the workload");
        let summary = runtime.block_on(load::run(&plan, &Reins::default()))?;
        progress.say("deleting the workload's znodes");
        // Without a final state no server is serving, so the znodes cannot be deleted.
        let keeps = args.keep || summary.end.is_none();
        let left = keeps || !runtime.block_on(prune::below(&servers, &summary.root));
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
