//! Creates an ensemble and waits until it is ready.
//!
//! The ensemble is ready when every server has reported that it is serving, and a write from a real
//! session has been acknowledged. The write creates the ephemeral znode `/zklab-ready` on the
//! leader as soon as it serves. The session is then closed, so nothing remains in the data tree. An
//! ensemble whose settings or ACLs reject that write is ready too, and a warning says what helps.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zkd_proto::client::SessionState;
use zkd_proto::ids::Zxid;
use zklab_account::sources::shows_present_state;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{EventSource, HexZxid, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;
use zklab_net::links::{self, Network};
use zklab_net::probe::four_letter;
use zklab_net::probe::login::{Login, is_lockout};
use zklab_net::probe::session::{Session, SessionError};

use super::connection::ProgressSink;
use super::lab::Lab;
use super::lab_dir::{DataLocation, RuntimeDir};
use super::protocol::{
    HexSeed, ImportedData, NodeStateAfterStart, ProgressMessage, StateAfterNodeStart, UpNode,
    UpReport, UpRequest,
};
use super::{network_setup, start_failure};
use crate::cluster::target::network_slot;
use crate::cluster::{Ensemble, LabSpec, apps};
use crate::disk::{InterceptMode, free_space as memory};
use crate::node::credentials::{self, lockout_error};
use crate::node::{NodeSpec, ServerKind, VotingRole, config, tls};
use crate::observe::imported_znodes::{ClientWrites, ImportComparison};
use crate::syscall::seccomp;

/// Path of the znode that the first write creates.
const FIRST_WRITE_ZNODE: &str = "/zklab-ready";
/// Timeout for asking a server for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that the lab may take to notice the loss of a leader whose connection has failed.
const LEADER_LOSS_DELAY_MAX: Duration = Duration::from_secs(1);

/// Time to wait for an application to exit at once, as a shell does for an unknown command.
const APP_EARLY_EXIT_WAIT: Duration = Duration::from_millis(50);

/// What ends the wait for the servers of a new lab.
#[derive(Clone, Copy)]
struct StartLimit {
    /// The user's own limit.
    deadline: Option<Instant>,
    /// Otherwise, the time for which no server may make progress.
    idle: Duration,
}

/// The parts of a new lab: its spec, its nodes and its network.
pub type LabParts = (LabSpec, Vec<NodeSpec>, Box<dyn Network>);

/// Validates the request, and creates the lab's spec, node list and network.
///
/// # Errors
/// Fails if the request is invalid, or the network or the data directory is unavailable.
pub(crate) fn build_parts(request: &UpRequest, root: &RuntimeDir) -> Result<LabParts, LabError> {
    request.validate()?;
    let lab = &request.lab;
    if lab.setup.disks != InterceptMode::No {
        crate::disk::check_host_support()?;
    }

    let data_dir = root.data_dir(&request.data, &request.name)?;
    if matches!(request.data, DataLocation::Tmpfs) {
        memory::check_space_to_start(&data_dir, lab.total_nodes())?;
    }

    let nodes: Vec<NodeSpec> = (1..=lab.total_nodes())
        .map(|number| NodeSpec {
            id: NodeId(number),
            membership: if number <= lab.nodes {
                VotingRole::Voter
            } else {
                VotingRole::Observer
            },
            server: server_of(request, NodeId(number)),
            dir: data_dir.join(NodeId(number).to_string()),
        })
        .collect();
    if let Some(old) = nodes
        .iter()
        .find(|node| lab.setup.from.is_some() && node.data_dir().exists())
    {
        return Err(LabError::usage(format!(
            "{} already contains data, which --from would replace; nothing was changed",
            old.data_dir().display()
        ))
        .hint("omit --from to use the existing data, or choose another --data"));
    }

    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let (net, no_links) = network_setup::create(request, &ids)?;
    for index in 0..lab.setup.apps.len() {
        net.admit(network_slot(index))?;
    }

    // A directory of `--data` keeps an earlier lab's import.
    let has_imported_data =
        lab.setup.from.is_some() || nodes.iter().any(|node| node.import_marker().exists());
    let super_user = if has_imported_data {
        credentials::draw_super_user()?
    } else {
        credentials::PUBLIC_SUPER_USER.to_owned()
    };

    let spec = LabSpec {
        has_imported_data,
        super_user,
        name: request.name.clone(),
        tick_ms: lab.tick_ms(),
        data_dir,
        keep_data: matches!(request.data, DataLocation::Dir(_)),
        disks: lab.setup.disks,
        no_links,
        site_count: (request.profile.as_ref()).map_or(0, |profile| profile.site_count()),
        is_measured: request.is_measured,
        polls_slowly: request.polls_slowly,
        // Following skewed clocks slows down the servers' system calls slightly, so it is opt-in.
        follows_clocks: request.clocks && seccomp::check_support().is_ok(),
        settings: lab.setup.settings.clone(),
        // The login and the log paths are filled in once the lab directory exists.
        login: Login::default(),
        apps: lab
            .setup
            .apps
            .iter()
            .map(|app| (app.clone(), PathBuf::new()))
            .collect(),
    };
    Ok((spec, nodes, net))
}

fn server_of(request: &UpRequest, id: NodeId) -> ServerKind {
    let overridden = request
        .version_of
        .iter()
        .rev()
        .find(|(node, _)| *node == id);
    overridden
        .map_or(&request.server, |(_, server)| server)
        .clone()
}

/// Starts all servers and waits until they serve.
///
/// # Errors
/// Fails if a server exits or no quorum forms in time.
pub async fn run(
    lab: &Lab,
    request: &UpRequest,
    progress: ProgressSink,
) -> Result<UpReport, LabError> {
    let ensemble = &lab.ensemble;
    ensemble.check_leader_is_observable()?;
    let dir = &ensemble.spec.data_dir;
    fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    tls::remove_authority(dir);
    let (from, defect) = import_data(lab, request, &progress).await?.unzip();

    let started = start_servers(lab, request, from, progress).await;
    started.map_err(|failure| match defect.flatten() {
        // Apache may fail for another reason than zkd would, so both are shown.
        Some(defect) if failure.exit != Exit::Usage => LabError {
            cause: format!("{}\n{}", defect.cause, failure.cause),
            ..defect
        },
        _ => start_failure::explain_certificates(ensemble, failure),
    })
}

async fn start_servers(
    lab: &Lab,
    request: &UpRequest,
    from: Option<ImportedData>,
    progress: ProgressSink,
) -> Result<UpReport, LabError> {
    let ensemble = &lab.ensemble;
    let limit = StartLimit {
        deadline: (request.limit_ms).map(|ms| Instant::now() + Duration::from_millis(ms)),
        idle: Duration::from_millis(request.timeout_ms),
    };
    let nodes = ensemble.nodes();
    let is_new = (nodes.iter()).all(|node| !node.data_dir().exists());
    ensemble.write_configuration()?;
    for node in nodes.iter().filter(|_| is_new) {
        config::allow_new_database(node, &request.lab.setup.settings)?;
    }

    let mut steps = Vec::new();
    if request.one_by_one {
        for id in ensemble.ids() {
            let step = start_node_and_await_stable(ensemble, id, limit).await?;
            progress.send(ProgressMessage::Step(step.clone()));
            steps.push(step);
        }
    } else {
        for id in ensemble.ids() {
            ensemble.start(id)?;
        }
    }

    let FirstWrite {
        zxid,
        acked_us,
        lockout,
    } = await_ready(ensemble, limit, &progress).await?;

    let server = server_name(ensemble).await;
    // The leader may have been lost since the first write.
    let is_serving = |lab: &Ensemble| {
        let views = lab.reported_states();
        lab.serving_leader().is_some() && views.iter().all(|(_, view)| view.serving)
    };
    wait_unless_server_exits(ensemble, limit, "not every node is serving", is_serving).await?;

    let mut report = report(lab, request, server, steps, zxid, acked_us)?;
    if let (Some(from), Some((_, first))) = (&from, report.phases.first_mut()) {
        // The data was copied during the first phase, so report that time as a phase of its own.
        *first = (*first - from.ms).max(0.0);
        report.phases.insert(1, ("data".to_owned(), from.ms));
    }
    report.from = from.map(|from| ImportedData {
        has_lab_super_user: request.lab.setup.settings.allows_lab_super_user(),
        ..from
    });
    report.setting_warnings = request.setting_warnings()?;
    (report.setting_warnings).extend(lockout.as_ref().map(|error| error.cause.clone()));
    report.lockout = lockout;
    Ok(report)
}

/// Waits until every server serves and the first write is acknowledged. A write that fails because
/// its leader was replaced is sent to the next leader.
async fn await_ready(
    ensemble: &Ensemble,
    limit: StartLimit,
    progress: &ProgressSink,
) -> Result<FirstWrite, LabError> {
    let term = || (ensemble.serving_leader()).map(|(leader, view)| (leader, view.epoch));
    let mut deadline = limit.deadline;
    let mut session = None;
    loop {
        progress.send(ProgressMessage::Doing("electing a leader".to_owned()));
        wait_unless_server_exits(ensemble, limit, "no server was seen to lead", |lab| {
            lab.serving_leader().is_some()
        })
        .await?;

        progress.send(ProgressMessage::Doing("first write".to_owned()));
        let term_of_write = term();
        let all_serve =
            wait_unless_server_exits(ensemble, limit, "not every node is serving", |lab| {
                lab.reported_states().iter().all(|(_, view)| view.serving)
            });
        let write = async { Ok(first_write(ensemble, &mut session).await) };
        let error = match tokio::try_join!(all_serve, write)? {
            ((), Ok(write)) => return Ok(write),
            ((), Err(error)) => error,
        };

        // A leader closes its connections before the lab learns that it has stepped down.
        let has_new_term = |_: &Ensemble| term() != term_of_write;
        ensemble
            .wait_until(Instant::now() + LEADER_LOSS_DELAY_MAX, has_new_term)
            .await;

        let now = Instant::now();
        let cause = if term() == term_of_write {
            format!("the first write failed: {error}")
        } else if now >= *deadline.get_or_insert(now + limit.idle) {
            format!("timed out, and the leader was lost during each write: {error}")
        } else {
            continue;
        };
        return Err(LabError::new(Exit::Missed, cause)
            .hint("check the server logs; run again with --data disk to keep them on disk"));
    }
}

/// Starts the applications, and waits briefly to detect one that exits at once.
pub(super) async fn start_apps(
    ensemble: &Arc<Ensemble>,
    request: &UpRequest,
) -> Result<(), LabError> {
    if ensemble.apps.is_empty() {
        return Ok(());
    }

    for app in &ensemble.apps {
        if let Some(delay_us) = request.lab.setup.restart_apps_us {
            app.restart_delay
                .get_or_init(|| Duration::from_micros(delay_us));
        }
        if !request.defers_apps {
            ensemble.start_app(&app.request.name)?;
        }
    }
    tokio::spawn(apps::forward_ports_periodically(Arc::downgrade(ensemble)));

    let any_exited = |lab: &Ensemble| {
        lab.apps
            .iter()
            .any(|app| app.state_snapshot().end.is_some())
    };
    ensemble
        .wait_until(Instant::now() + APP_EARLY_EXIT_WAIT, any_exited)
        .await;
    Ok(())
}

/// Copies the `--from` data into every server's data directory.
async fn import_data(
    lab: &Lab,
    request: &UpRequest,
    progress: &ProgressSink,
) -> Result<Option<(ImportedData, Option<LabError>)>, LabError> {
    let Some(from) = request.lab.setup.from.clone() else {
        return Ok(None);
    };
    progress.send(ProgressMessage::Doing(format!(
        "copying {}",
        from.dir.display()
    )));
    let dirs: Vec<PathBuf> = lab
        .ensemble
        .nodes()
        .iter()
        .map(NodeSpec::data_dir)
        .collect();
    let lists_znodes = request.compares_import;
    let copied = tokio::task::spawn_blocking(move || from.find()?.copy_to(&dirs, lists_znodes));
    let imported = copied
        .await
        .doing(|| "copying the data failed".to_owned())??;

    if let Some(znodes) = imported.znodes.map(Arc::new) {
        let writes = ClientWrites::follow(Arc::clone(&znodes), lab.ensemble.spec.data_dir.clone());
        let writes = writes.doing(|| "cannot start a thread".to_owned())?;
        lab.import.get_or_init(|| (znodes, writes));
    }
    Ok(Some((imported.data, imported.defect)))
}

/// Compares the imported znodes with those of the running servers.
pub(super) async fn compare_import(lab: &Lab, progress: &ProgressSink) -> ImportComparison {
    let Some((znodes, writes)) = lab.import.get() else {
        let errors = vec!["zklab cannot load the imported files".to_owned()];
        return ImportComparison {
            errors,
            ..ImportComparison::default()
        };
    };

    let report = |percent| progress.send(ProgressMessage::Doing(format!("{percent} %")));
    znodes.compare(&lab.ensemble, writes, report).await
}

/// Waits for `condition`. Fails on timeout, or as soon as a server exits.
async fn wait_unless_server_exits(
    ensemble: &Ensemble,
    limit: StartLimit,
    missing: &str,
    condition: impl Fn(&Ensemble) -> bool,
) -> Result<(), LabError> {
    let died = |lab: &Ensemble| {
        lab.reported_states()
            .into_iter()
            .find(|(_, view)| view.end.is_some())
    };
    let is_decided = |lab: &Ensemble| condition(lab) || died(lab).is_some();

    // Without data, a synchronization takes no time, and a wrong setting must be reported soon.
    let mut idle = limit.idle;
    if ensemble.spec.has_imported_data {
        idle += ensemble.synchronization_time();
    }
    let settled = match limit.deadline {
        Some(deadline) => ensemble.wait_until(deadline, is_decided).await,
        None => ensemble.wait_while_loading(idle, is_decided).await,
    };

    if let Some((id, view)) = died(ensemble) {
        let how = view.end.map(|end| end.how.to_string()).unwrap_or_default();
        let log = start_failure::last_lines(&ensemble.node(id).log_file()).join("\n  ");
        return Err(LabError::new(
            Exit::NodeDied,
            format!("{id} exited while the lab was starting ({how}); its last log lines:\n  {log}"),
        ));
    }
    if settled {
        return Ok(());
    }

    let states: Vec<String> = ensemble
        .reported_states()
        .into_iter()
        .map(|(id, view)| {
            let state = view
                .state
                .map_or("starting".to_owned(), |role| role.to_string());
            format!("{id} {state}")
        })
        .collect();
    Err(
        LabError::environment(format!("timed out, and {missing}: {}", states.join(", ")))
            .hint("increase --timeout; `zklab doctor` checks this host for problems"),
    )
}

/// Opens a session on the leader or, if the leader accepts no clients (`leaderServes=no`), on
/// another node once that serves. Resumes the `earlier` session if that is still open.
async fn first_session(
    ensemble: &Ensemble,
    earlier: Option<&SessionState>,
) -> Result<(NodeId, Session), SessionError> {
    let leader = ensemble
        .serving_leader()
        .map_or(NodeId(1), |(leader, _)| leader);
    let timeout = ensemble.response_timeout();
    let open = async |node| {
        let address = ensemble.net.client(node);
        if earlier.is_some() {
            match Session::open(address, timeout, earlier, timeout).await {
                Err(SessionError::Expired) => {}
                resumed => return resumed,
            }
        }
        Session::open(address, timeout, None, timeout).await
    };

    let error = match open(leader).await {
        Ok(session) => return Ok((leader, session)),
        Err(error) => error,
    };

    let other = |lab: &Ensemble| {
        let mut views = lab.reported_states().into_iter();
        views
            .find(|(id, view)| *id != leader && view.serving)
            .map(|(id, _)| id)
    };
    let deadline = Instant::now() + timeout;
    ensemble
        .wait_until(deadline, |lab| other(lab).is_some())
        .await;
    let node = other(ensemble).ok_or(error)?;
    Ok((node, open(node).await?))
}

/// The outcome of a lab's first write.
struct FirstWrite {
    zxid: Zxid,
    /// When the response arrived.
    acked_us: u64,
    /// Set if the servers reject the lab's identity.
    lockout: Option<LabError>,
}

/// Writes once, and closes the session. `state` carries the session from a failed attempt to the next,
/// because it may own the znode.
async fn first_write(
    ensemble: &Ensemble,
    state: &mut Option<SessionState>,
) -> Result<FirstWrite, SessionError> {
    // The creation of the session is a write too, so a rejected login leaves the lab ready.
    let (node, mut session) = first_session(ensemble, state.as_ref()).await?;
    *state = Some(session.session_state());
    let created = async {
        ensemble.spec.login.authenticate(&mut session).await?;
        session.create_ephemeral(FIRST_WRITE_ZNODE, b"").await
    };
    let created = created.await;

    let lockout = created.as_ref().err().filter(|error| is_lockout(error));
    let lockout = lockout.map(lockout_error);
    let is_rejected = matches!(created, Err(SessionError::Refused(_)));
    let zxid = if is_rejected {
        // The root's ACL may deny the create, and a local session cannot own ephemerals. A
        // `setData` of the missing znode fails too, but a quorum commits that failure. A server
        // that requires authentication closes the connection instead. If an earlier attempt has
        // created the znode, the `setData` succeeds.
        let _ = session.set(FIRST_WRITE_ZNODE, b"").await;
        session.session_state().last_zxid
    } else {
        created?
    };

    let acked_us = now_us();
    let kind = LabEventKind::WriteAcked {
        zxid: HexZxid(zxid.0),
    };
    ensemble.record(acked_us, node, EventSource::Client, kind);
    let closed = session.close().await;
    if !is_rejected {
        closed?;
    }
    Ok(FirstWrite {
        zxid,
        acked_us,
        lockout,
    })
}

/// Starts one server and waits until the running servers have reached a stable state.
async fn start_node_and_await_stable(
    ensemble: &Arc<Ensemble>,
    node: NodeId,
    limit: StartLimit,
) -> Result<StateAfterNodeStart, LabError> {
    let begin = now_us();
    ensemble.start(node)?;
    wait_unless_server_exits(
        ensemble,
        limit,
        &format!("{node} did not reach a stable state"),
        is_serving_or_vote_settled,
    )
    .await?;

    let running = ensemble
        .reported_states()
        .into_iter()
        .filter(|(_, view)| view.process.is_some())
        .map(|(id, view)| NodeStateAfterStart {
            id,
            state: view.state.unwrap_or(Role::Looking),
            vote: view.vote,
        })
        .collect();
    let leader = ensemble.serving_leader();
    Ok(StateAfterNodeStart {
        node,
        running,
        epoch: leader.as_ref().map(|(_, view)| view.epoch),
        leader: leader.map(|(id, _)| id),
        need: ensemble.quorum_size(),
        took_us: now_us() - begin,
    })
}

/// Returns true if all running nodes serve or, without a running quorum, all are LOOKING and vote
/// for the same candidate.
fn is_serving_or_vote_settled(lab: &Ensemble) -> bool {
    let running: Vec<_> = lab
        .reported_states()
        .into_iter()
        .filter(|(_, view)| view.process.is_some())
        .collect();
    let voters = running
        .iter()
        .filter(|(id, _)| lab.node(*id).is_voter())
        .count();
    if voters >= lab.quorum_size() {
        return running.iter().all(|(_, view)| view.serving);
    }
    let looking = running
        .iter()
        .all(|(_, view)| view.state == Some(Role::Looking));
    let votes: BTreeSet<_> = running
        .iter()
        .filter(|(id, _)| lab.node(*id).server.has_feed())
        .map(|(_, view)| view.vote.clone())
        .collect();
    looking && votes.len() <= 1 && !votes.contains(&None)
}

fn report(
    lab: &Lab,
    request: &UpRequest,
    server: String,
    steps: Vec<StateAfterNodeStart>,
    zxid: Zxid,
    acked_us: u64,
) -> Result<UpReport, LabError> {
    let ensemble = &lab.ensemble;
    let (leader, view) = ensemble.serving_leader().ok_or_else(|| {
        LabError::new(
            Exit::Missed,
            "the leader was lost right after it was elected",
        )
    })?;

    let events = ensemble.event_log.after(0);
    let acked = ensemble.event_log.since_start(acked_us);
    let phases = phases(&events, leader, ensemble.quorum_size(), acked);
    let total: u64 = phases.iter().map(|(_, us)| us).sum();

    Ok(UpReport {
        v: 1,
        cmd: "up".to_owned(),
        lab: ensemble.spec.name.clone(),
        server,
        net: ensemble.net.kind(),
        rootless: links::is_in_own_user_namespace(),
        no_links: ensemble.spec.no_links.clone(),
        seed: HexSeed(request.seed),
        sites: ensemble.sites(),
        data: match &request.data {
            DataLocation::Tmpfs => "tmpfs".to_owned(),
            DataLocation::Disk => "disk".to_owned(),
            DataLocation::Dir(dir) => dir.display().to_string(),
        },
        data_dir: ensemble.spec.data_dir.clone(),
        serving_ms: ms(total),
        first_write_ms: ms(acked),
        phases: phases
            .into_iter()
            .map(|(name, us)| (name.to_owned(), ms(us)))
            .collect(),
        nodes: ensemble
            .reported_states()
            .into_iter()
            .map(|(id, view)| UpNode {
                id,
                addr: ensemble.net.client(id).to_string(),
                role: view.state,
                pid: view.process.map(|process| process.pid()),
            })
            .collect(),
        ports: network_setup::offered_ports(ensemble),
        leader,
        epoch: view.epoch,
        first_write_zxid: HexZxid(zxid.0),
        steps,
        apps: ensemble.app_statuses(),
        from: None,
        setting_warnings: Vec::new(),
        lockout: None,
        host_stall_max_ms: ms(lab.stall.longest_stall_us(request.asked_us, now_us())),
    })
}

/// Returns the server program and its version, such as `zkd 0.1.0`. For a mixed lab, lists each
/// program once.
async fn server_name(ensemble: &Ensemble) -> String {
    let mut versions: Vec<(ServerKind, Option<String>)> = Vec::new();
    for (id, _) in ensemble.reported_states() {
        let server = ensemble.node(id).server;
        match versions.iter_mut().find(|(known, _)| *known == server) {
            Some((_, Some(_))) => {}
            Some((_, unknown)) => *unknown = server_version(ensemble, id).await,
            None => versions.push((server, server_version(ensemble, id).await)),
        }
    }
    let mut names: Vec<String> = Vec::new();
    for (server, version) in versions {
        let name = match version {
            Some(version) => format!("{} {version}", server.name()),
            None => server.name().to_owned(),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(" + ")
}

/// Returns the version from a server's event feed, or else from its response to `srvr`.
async fn server_version(ensemble: &Ensemble, id: NodeId) -> Option<String> {
    if let Some(version) = ensemble.reported_state(id).version {
        return Some(version);
    }
    let response = four_letter::send(
        ensemble.net.direct_socket(id).ok()?,
        "srvr",
        VERSION_TIMEOUT,
    )
    .await;
    four_letter::parse_status("", &response.ok()?).version
}

/// Splits the startup time into consecutive phases, with durations in microseconds.
fn phases(
    events: &[LabEvent],
    leader: NodeId,
    quorum: usize,
    acked: u64,
) -> Vec<(&'static str, u64)> {
    let mut looking = BTreeSet::new();
    let mut ends = [None; 5];
    // The network is created during the supervisor phase, and is reported as a phase of its own.
    let mut network_us = 0;
    for event in events.iter().filter(|event| shows_present_state(event.src)) {
        let at_leader = event.node == Some(leader);
        let end = match &event.kind {
            LabEventKind::NetReady { took_us, .. } => {
                network_us = *took_us;
                continue;
            }
            LabEventKind::NodeSpawned { .. } => &mut ends[0],
            LabEventKind::ElectionStarted { .. } => {
                looking.insert(event.node);
                if looking.len() < quorum {
                    continue;
                }
                &mut ends[1]
            }
            LabEventKind::ElectionEnded { .. } if at_leader => &mut ends[2],
            LabEventKind::NodeServing { .. } if at_leader => &mut ends[3],
            _ => continue,
        };
        end.get_or_insert(event.t_us);
    }

    ends[4] = Some(acked);
    let all_serve = events
        .iter()
        .filter(|event| matches!(event.kind, LabEventKind::NodeServing { .. }))
        .map(|event| event.t_us)
        .max();

    let names = [
        "supervisor",
        "spawn",
        "election",
        "sync",
        "first write",
        "last node",
    ];
    let mut last = 0;
    let mut phases: Vec<(&'static str, u64)> = names
        .into_iter()
        .zip(ends.into_iter().chain([all_serve]))
        .filter_map(|(name, end)| {
            let end = end?.max(last);
            let length = end - last;
            last = end;
            (length > 0).then_some((name, length))
        })
        .collect();

    if let Some(("supervisor", length)) = phases.first_mut()
        && network_us > 0
    {
        *length = length.saturating_sub(network_us);
        phases.insert(1, ("namespaces", network_us));
    }
    phases
}
