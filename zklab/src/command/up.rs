//! `zklab up`: starts a lab and waits until it is serving.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

use super::{Context, hangup};
use crate::cli::{UpArgs, absolute_data_dir};
use crate::disk::InterceptMode;
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::fault::LinkProfile;
use crate::net::NetKind;
use crate::node::{ServerKind, Settings};
use crate::report::terminal::ensemble;
use crate::report::terminal::progress::Progress;
use crate::supervisor::client::{Connection, InterimMessage};
use crate::supervisor::import::ImportSource;
use crate::supervisor::lab_dir::{DataLocation, RuntimeDir};
use crate::supervisor::protocol::{DownReport, ProgressMessage, Request, UpReport, UpRequest};

pub(super) fn run(context: &mut Context, mut args: UpArgs) -> Result<Exit, LabError> {
    if let Some(name) = args.name.take() {
        context.lab = name;
    }
    let out = &context.out;
    RuntimeDir::open()?.lab_dir(&context.lab)?;

    let mut request = build_up_request(context, args)?;
    if !request.apps.is_empty() {
        request.allow_long_sessions();
    }
    let net = request.net;
    let is_attached = request.lease;
    let request = Request::Up(request);

    let mut connection = Connection::launch(net)?;
    let report: Option<UpReport> = {
        let progress = Progress::start(out, "starting the servers");
        connection.call(&request, |message| {
            match message {
                InterimMessage::News(ProgressMessage::Step(step)) => {
                    progress.line(out, &ensemble::format_startup_step(out, &step));
                }
                InterimMessage::News(ProgressMessage::Doing(text)) => {
                    progress.set_message(&text);
                    out.print_verbose(&text);
                }
                InterimMessage::News(_) | InterimMessage::Event(_) | InterimMessage::Bytes(_) => {}
            }
            true
        })?
    };
    if let Some(report) = report {
        ensemble::up(out, &report);
    }

    if is_attached {
        return wait_for_ctrl_c_then_stop(context);
    }
    Ok(Exit::Ok)
}

/// Builds the request for the supervisor.
fn build_up_request(context: &Context, args: UpArgs) -> Result<UpRequest, LabError> {
    let server = ServerKind::find(args.server.as_deref())?;
    let version_of = args
        .version_of
        .into_iter()
        .map(|(node, wanted)| Ok((node, ServerKind::find(Some(&wanted))?)))
        .collect::<Result<Vec<_>, LabError>>()?;
    let all_zkd = server.has_feed() && version_of.iter().all(|(_, kind)| kind.has_feed());
    let timeout = args.timeout.unwrap_or(if all_zkd {
        Duration::from_secs(10)
    } else {
        Duration::from_secs(60)
    });

    let settings = Settings {
        config: args.set,
        env: args.env,
        jvm: args.jvm,
    };
    let mut servers = version_of.iter().map(|(_, kind)| kind).chain(Some(&server));
    // Tests start their labs with --relay, and their `ip` ACLs expect clients on 127.0.0.1.
    let uses_host = (args.relay || settings.may_need_host_network())
        && args.app.is_empty()
        && args.profile.is_none();
    let net = match args.net {
        Some(given) => given,
        None if !uses_host => NetKind::Auto,
        None if servers.all(|kind| kind.check_proxy_support().is_ok()) => NetKind::Proxy,
        None => NetKind::Loopback,
    };

    let profile = args.profile.as_deref().map(LinkProfile::open).transpose()?;
    if profile.is_some() && net == NetKind::Loopback {
        return Err(
            LabError::usage("link profiles are unavailable on a loopback network")
                .hint("remove --net loopback"),
        );
    }

    let disks = intercept_mode(args.disk_faults, args.disk_writes);
    Ok(UpRequest {
        observers: args.observers,
        version_of,
        tick_ms: millis(args.tick).max(1),
        net,
        data: data_location(args.data.as_deref()),
        publish: args.publish,
        seed: args.seed.map_or_else(super::seed::draw, Ok)?.0,
        timeout_ms: millis(timeout),
        disks,
        one_by_one: args.one_by_one,
        clocks: true,
        asked_us: context.started_us,
        no_wire: args.no_wire,
        relay: args.relay,
        // With a lease, the lab stops however this process exits.
        lease: args.attach,
        owner: args.owner,
        profile: profile.map(Box::new),
        settings,
        apps: args.app,
        restart_apps_ms: args.restart_apps.map(millis),
        from: args.from.map(|dir| ImportSource {
            dir: absolute(dir),
            logs: args.from_logs.map(absolute),
        }),
        ..UpRequest::new(context.lab.clone(), args.nodes, server)
    })
}

/// Makes a path absolute, because the supervisor has a different working directory.
pub(super) fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

/// Returns which disk calls the supervisor must intercept.
pub(super) fn intercept_mode(syncs: bool, writes: bool) -> InterceptMode {
    match (writes, syncs) {
        (true, _) => InterceptMode::Writes,
        (false, true) => InterceptMode::Syncs,
        (false, false) => InterceptMode::No,
    }
}

/// Waits for Ctrl-C, then stops the lab. Exits earlier if the lab or the terminal is gone.
fn wait_for_ctrl_c_then_stop(context: &Context) -> Result<Exit, LabError> {
    static IS_STOPPING: AtomicBool = AtomicBool::new(false);
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    signals.thread_block().doing(cannot)?;
    hangup::exit_when_terminal_closes()?;
    let out = context.out.clone();
    hangup::when_lab_stops(&context.lab, move || {
        if !IS_STOPPING.load(Ordering::Relaxed) {
            out.line("the lab has stopped");
            std::process::exit(Exit::Ok.code().into());
        }
    })?;
    signals.wait().doing(cannot)?;
    IS_STOPPING.store(true, Ordering::Relaxed);
    let report: DownReport = context.request_supervisor(&Request::Down { keep_data: false })?;
    ensemble::down(&context.out, &report, false);
    Ok(Exit::Ok)
}

/// Parses `--data`.
pub(super) fn data_location(wanted: Option<&str>) -> DataLocation {
    match wanted {
        Some("disk") => DataLocation::Disk,
        Some("tmpfs") => DataLocation::Tmpfs,
        Some(dir) => DataLocation::Dir(absolute_data_dir(dir)),
        None => DataLocation::with_enough_space(),
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
