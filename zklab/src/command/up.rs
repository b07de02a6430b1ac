//! `zklab up`: starts a lab and waits until it is serving.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

use zkd::prng::Prng;

use super::Context;
use crate::cli::{UpArgs, data_dir};
use crate::clock::now_us;
use crate::disk::Watch;
use crate::failure::{Context as _, Exit, Failure};
use crate::fault::Profile;
use crate::net::NetKind;
use crate::node::{ServerKind, Settings};
use crate::report::ensemble;
use crate::report::progress::Progress;
use crate::supervisor::client::{Connection, Early};
use crate::supervisor::home::{DataPlace, Root};
use crate::supervisor::origin::Origin;
use crate::supervisor::protocol::{DownReport, News, Request, UpReport, UpRequest};

pub(super) fn run(context: &mut Context, mut args: UpArgs) -> Result<Exit, Failure> {
    if let Some(name) = args.name.take() {
        context.lab = name;
    }
    let out = &context.out;
    Root::open()?.home(&context.lab)?;
    let request = request(context, args)?;
    let (net, is_attached) = (request.net, request.lease);
    let request = Request::Up(request);
    let mut connection = Connection::launch(net)?;
    let report: Option<UpReport> = {
        let progress = Progress::start(out, "starting the servers");
        connection.call(&request, |early| {
            match early {
                Early::News(News::Step(step)) => {
                    progress.line(out, &ensemble::step(out, &step));
                }
                Early::News(News::Doing(text)) => {
                    progress.say(&text);
                    out.doing(&text);
                }
                Early::News(_) | Early::Event(_) | Early::Bytes(_) => {}
            }
            true
        })?
    };
    if let Some(report) = report {
        ensemble::up(out, &report);
    }
    if is_attached {
        return stay(context);
    }
    Ok(Exit::Ok)
}

/// Builds the request for the supervisor.
fn request(context: &Context, args: UpArgs) -> Result<UpRequest, Failure> {
    let server = ServerKind::find(args.server.as_deref())?;
    let version_of = args
        .version_of
        .into_iter()
        .map(|(node, wanted)| Ok((node, ServerKind::find(Some(&wanted))?)))
        .collect::<Result<Vec<_>, Failure>>()?;
    let all_zkd = server.has_feed() && version_of.iter().all(|(_, kind)| kind.has_feed());
    let timeout = args.timeout.unwrap_or(if all_zkd {
        Duration::from_secs(10)
    } else {
        Duration::from_secs(60)
    });
    let net = args.net.unwrap_or(if args.app.is_empty() {
        NetKind::Loopback
    } else {
        NetKind::Auto
    });
    let profile = args.profile.as_deref().map(Profile::open).transpose()?;
    if profile.is_some() && net == NetKind::Loopback {
        return Err(
            Failure::usage("link profiles are unavailable on a loopback network")
                .hint("add --net auto to use network namespaces"),
        );
    }
    let disks = watched(args.disk_faults, args.disk_writes);
    Ok(UpRequest {
        observers: args.observers,
        version_of,
        tick_ms: millis(args.tick).max(1),
        net,
        data: data_place(args.data.as_deref()),
        publish: args.publish,
        seed: args.seed.map_or_else(draw_seed, |seed| seed.0),
        timeout_ms: millis(timeout),
        disks,
        one_by_one: args.one_by_one,
        clocks: true,
        asked_us: context.asked_us,
        no_wire: args.no_wire,
        // With a lease, the lab stops however this process exits.
        lease: args.attach,
        profile: profile.map(Box::new),
        settings: Settings {
            config: args.set,
            env: args.env,
            jvm: args.jvm,
        },
        apps: args.app,
        from: args.from.map(|dir| Origin {
            dir: whole(dir),
            logs: args.from_logs.map(whole),
        }),
        ..UpRequest::new(context.lab.clone(), args.nodes, server)
    })
}

/// Makes a path absolute, because the supervisor has a different working directory.
fn whole(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

/// Returns which disk calls the supervisor must intercept.
fn watched(syncs: bool, writes: bool) -> Watch {
    match (writes, syncs) {
        (true, _) => Watch::Writes,
        (false, true) => Watch::Syncs,
        (false, false) => Watch::No,
    }
}

/// Returns a random seed that is short enough to retype.
fn draw_seed() -> u64 {
    Prng::new(now_us()).below(1 << 24)
}

/// Waits for Ctrl-C, then stops the lab.
fn stay(context: &Context) -> Result<Exit, Failure> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    signals.thread_block().doing(cannot)?;
    signals.wait().doing(cannot)?;
    let report: DownReport = context.ask(&Request::Down { keep_data: false })?;
    ensemble::down(&context.out, &report, false);
    Ok(Exit::Ok)
}

/// Parses `--data`. The default is tmpfs if `/dev/shm` exists, and the disk otherwise.
pub(super) fn data_place(wanted: Option<&str>) -> DataPlace {
    match wanted {
        Some("disk") => DataPlace::Disk,
        Some("tmpfs") => DataPlace::Tmpfs,
        Some(dir) => DataPlace::Dir(data_dir(dir)),
        None if Path::new("/dev/shm").is_dir() => DataPlace::Tmpfs,
        None => DataPlace::Disk,
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
