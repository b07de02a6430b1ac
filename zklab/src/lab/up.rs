//! `zklab up`: starts a lab and waits until it is serving.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::node::ServerKind;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{
    DownReport, ProgressMessage, Request, UpReport, UpRequest,
};
use zklab_net::links::NetKind;
use zklab_scenario::{ServerSelection, up_request};

use super::args::UpArgs;
use super::output;
use crate::args::value::millis;
use crate::context::{Context, hangup};
use crate::output::progress::Progress;

/// Default `tickTime` of a lab that no scenario describes, in microseconds.
pub(crate) const TICK_US: u64 = 2_000_000;

pub(crate) fn run(context: &mut Context, mut args: UpArgs) -> Result<Exit, LabError> {
    if let Some(name) = args.name.take() {
        context.lab = name;
    }
    let out = &context.out;
    RuntimeDir::open()?.lab_dir(&context.lab)?;

    // The report of the started lab has the warnings.
    let request = build_up_request(context, &args)?;
    request.validate()?;
    let net = request.lab.net;
    let is_attached = request.lease;
    let request = Request::Up(Box::new(request));

    let mut connection = Connection::launch(net)?;
    let started: Result<Option<UpReport>, LabError> = {
        let progress = Progress::start(out, "starting the servers");
        connection.call(&request, |message| {
            match message {
                InterimMessage::News(ProgressMessage::Step(step)) => {
                    progress.line(out, &output::format_startup_step(out, &step));
                }
                InterimMessage::News(ProgressMessage::Doing(text)) => {
                    progress.set_message(&text);
                    out.print_verbose(&text);
                }
                InterimMessage::News(_) | InterimMessage::Event(_) | InterimMessage::Bytes(_) => {}
            }
            true
        })
    };
    match started {
        Ok(Some(report)) => output::up(out, &report),
        Ok(None) => {}
        Err(failure) => {
            // The next attempt gets the same addresses, which a certificate may have to name.
            connection.wait_for_supervisor_exit();
            return Err(failure);
        }
    }

    if is_attached {
        return wait_for_ctrl_c_then_stop(context);
    }
    Ok(Exit::Ok)
}

/// Builds the request for the supervisor.
fn build_up_request(context: &Context, args: &UpArgs) -> Result<UpRequest, LabError> {
    let mut lab = args.lab.describe(TICK_US);
    let servers = find_servers(&lab)?;
    if args.lab.net.is_none() {
        lab.net = default_network(&lab, &servers);
    }
    // The free space, which otherwise decides, may have changed since the data was kept.
    if lab.data == "auto"
        && let Some(kind) = RuntimeDir::open()?.kept_data_kind(&context.lab)
    {
        kind.clone_into(&mut lab.data);
    }

    let default_timeout = Duration::from_secs(if servers.has_apache() { 60 } else { 10 });
    Ok(UpRequest {
        seed: args.seed.map_or_else(crate::context::seed::draw, Ok)?.0,
        timeout_ms: millis(default_timeout),
        limit_ms: args.timeout.map(millis),
        one_by_one: args.one_by_one,
        clocks: true,
        asked_us: context.started_us,
        // With a lease, the lab stops however this process exits.
        lease: args.attach,
        owner: args.owner,
        ..up_request(context.lab.clone(), lab, &servers)?
    })
}

/// Locates the servers of a lab without a scenario. There, `--server zkd` prefers the file `./zkd`.
pub(crate) fn find_servers(lab: &LabDescription) -> Result<ServerSelection, LabError> {
    let mut setup = lab.setup.clone();
    if setup.server.as_deref() == Some("zkd") && Path::new("zkd").is_file() {
        setup.server = Some("./zkd".to_owned());
    }
    ServerSelection::of(&setup)
}

fn default_network(lab: &LabDescription, servers: &ServerSelection) -> NetKind {
    // Tests start their labs with --relay, and their `ip` ACLs expect clients on 127.0.0.1.
    let uses_host = (lab.setup.forces_relay || lab.setup.settings.may_need_host_network())
        && lab.setup.apps.is_empty()
        && lab.profile.is_none();
    if !uses_host {
        return NetKind::Auto;
    }

    let others = servers.version_of.iter().map(|(_, _, server)| server);
    match (others.chain([&servers.server])).try_for_each(ServerKind::check_proxy_support) {
        Ok(()) => NetKind::Proxy,
        Err(_) => NetKind::Loopback,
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
    let report: DownReport = context.request_supervisor(&Request::Down {
        keep_data: false,
        is_named_by_user: false,
    })?;
    output::down(&context.out, &report, false);
    Ok(Exit::Ok)
}
