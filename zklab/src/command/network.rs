//! Network fault commands: `throttle`, `link`, `partition` and `heal`.

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::{LinkChange, LinkProfile, LinkSettingsTrace};
use zklab_ensemble::supervisor::protocol::{
    Fault, FaultReport, HealReport, LinksReport, NetworkRequest, PartitionRequest, Request,
};

use super::Context;
use super::up::millis;
use crate::cli::network::ThrottleArgs;
use crate::cli::{HealArgs, LinkCommand, LinkSetArgs, PartitionArgs};
use crate::report::terminal::network;

pub(super) fn link(context: &Context, command: LinkCommand) -> Result<Exit, LabError> {
    match command {
        LinkCommand::Set(args) => set(context, *args),
        LinkCommand::Show { links } => {
            let report: LinksReport = context.request_supervisor(&Request::Fault(
                Fault::Network(NetworkRequest::LinkShow { links }),
            ))?;
            network::links(&context.out, &report);
            Ok(Exit::Ok)
        }
        LinkCommand::Reset { links } => {
            let report: FaultReport = context.request_supervisor(&Request::Fault(
                Fault::Network(NetworkRequest::LinkReset { links }),
            ))?;
            network::fault(&context.out, &report);
            Ok(report.exit)
        }
    }
}

pub(super) fn throttle(context: &Context, args: ThrottleArgs) -> Result<Exit, LabError> {
    let args = LinkSetArgs {
        links: args.links,
        owner: args.owner,
        rate: Some(args.rate),
        for_: args.for_,
        wait: args.wait,
        ..LinkSetArgs::default()
    };
    set(context, args)
}

fn set(context: &Context, args: LinkSetArgs) -> Result<Exit, LabError> {
    let us =
        |duration: std::time::Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let change = LinkChange {
        delay_us: args.delay.map(us),
        jitter_us: args.jitter.map(us),
        loss: args.loss,
        burst: args.burst,
        duplicate: args.dup,
        reorder: args.reorder,
        corrupt: args.corrupt,
        rate_bps: args.rate,
        queue_bytes: args.queue,
    };
    let profile = args.profile.as_deref().map(LinkProfile::open).transpose()?;
    let trace = args
        .trace
        .as_deref()
        .map(LinkSettingsTrace::open)
        .transpose()?;

    if change.is_empty() && profile.is_none() && trace.is_none() {
        return Err(LabError::usage("no link setting was given").hint(
            "for example: zklab link set n1:n2 --delay 20ms --loss 1%; to cut links, use `zklab \
             partition`",
        ));
    }

    let report: FaultReport =
        context.request_supervisor(&Request::Fault(Fault::Network(NetworkRequest::LinkSet {
            links: context.with_owner(args.links, args.owner, false)?,
            change,
            profile: profile.map(Box::new),
            trace,
            for_ms: args.for_.map(millis),
            wait: args.wait,
        })))?;
    network::fault(&context.out, &report);
    Ok(report.exit)
}

pub(super) fn partition(context: &Context, args: PartitionArgs) -> Result<Exit, LabError> {
    let request = NetworkRequest::Partition(PartitionRequest {
        words: context.with_owner(args.kind, args.owner, false)?,
        style: args.style,
        clients: args.clients.unwrap_or_default(),
        period_ms: args.period.map(millis),
        for_ms: args.for_.map(millis),
        wait: args.wait,
    });
    let report: FaultReport =
        context.request_supervisor(&Request::Fault(Fault::Network(request)))?;
    network::fault(&context.out, &report);
    Ok(report.exit)
}

pub(super) fn heal(context: &Context, args: HealArgs) -> Result<Exit, LabError> {
    let request = NetworkRequest::Heal {
        what: args.what,
        core: args.core,
        wait: args.wait,
    };
    let report: HealReport =
        context.request_supervisor(&Request::Fault(Fault::Network(request)))?;
    network::heal(&context.out, &report);
    Ok(report.exit)
}
