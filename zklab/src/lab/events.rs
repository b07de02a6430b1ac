//! `zklab events`: prints the lab's events, one per line.

use zklab_account::sources::is_from_packets;
use zklab_account::views::event_list::DuplicateFilter;
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::election::CatchUp;
use zklab_base::event::{DeliveryStatus, LabEvent, LabEventKind, WireMessageDetails};
use zklab_base::exit_reason::ExitReason;
use zklab_base::time_text::format_duration;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use super::args::observe::EventsArgs;
use crate::context::{Context, hangup};

pub(crate) fn run(context: &Context, args: &EventsArgs) -> Result<Exit, LabError> {
    for kind in &args.kind {
        check_kind(kind)?;
    }
    let nodes: Vec<String> = if args.node.is_empty() {
        Vec::new()
    } else {
        let info: LabInfo = context.request_supervisor(&Request::Info)?;
        let chosen = context.select_nodes(&info, &args.node)?;
        chosen.iter().map(|node| node.id.to_string()).collect()
    };

    let now = zklab_base::clock::now_us();
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    if args.follow {
        hangup::exit_when_output_closes()?;
    }
    let request = Request::Events {
        follow: args.follow,
    };

    // Event times are relative to the start of the lab, so convert `--since` using the lab's
    // uptime.
    let since = match args.since {
        None => 0,
        Some(since) => {
            let status: zklab_ensemble::cluster::status::Status =
                context.request_supervisor(&Request::Status)?;
            let elapsed_us = zklab_base::clock::now_us() - now;
            (status.up_ms * 1000)
                .saturating_sub(elapsed_us)
                .saturating_sub(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
        }
    };

    let mut duplicates = DuplicateFilter::default();
    let mut wanted = |event: &LabEvent| {
        let by_kind = has_wanted_kind(event, &args.kind, duplicates.admit(event));
        let by_node = nodes.is_empty()
            || matches!(&event.kind, LabEventKind::Sync { to, .. } if nodes.contains(to))
            || event
                .node
                .is_some_and(|node| nodes.contains(&node.to_string()));
        by_kind && by_node && event.t_us >= since
    };
    let show = |event: &LabEvent| {
        context.out.json(event);
        context.out.line(&format_line(context, event));
    };

    // The servers' feeds arrive concurrently. Without `--follow`, collect the events and sort them
    // by time.
    let mut past = Vec::new();
    let result = connection.call::<u64>(&request, |early| {
        if let InterimMessage::Event(event) = early
            && wanted(&event)
        {
            if args.follow {
                show(&event);
            } else {
                past.push(event);
            }
        }
        true
    });

    if args.follow {
        // The stream ends when the lab stops, which is not an error.
        context.out.print_verbose("the lab has stopped");
        return Ok(Exit::Ok);
    }

    result?;
    past.sort_by_key(|event| event.t_us);
    past.iter().for_each(show);
    Ok(Exit::Ok)
}

/// Returns true if `--kind` selects the event. Only `wire` selects one that is not new.
fn has_wanted_kind(event: &LabEvent, filters: &[String], is_new: bool) -> bool {
    if filters.is_empty() {
        // There are many wire messages, so they are shown only on request.
        return is_new && !matches!(event.kind, LabEventKind::WireMessage(_));
    }
    let kind = event.kind_name();
    filters
        .iter()
        .any(|word| is_new && matches_kind(&kind, word) || word == "wire" && is_from_packets(event))
}

/// Returns the lab's events so far, in the order in which they were recorded.
pub(crate) fn fetch_all(context: &Context) -> Result<Vec<LabEvent>, LabError> {
    fetch(context, &Request::Events { follow: false })
}

/// Returns the events with which the supervisor responds to a request.
pub(crate) fn fetch(context: &Context, request: &Request) -> Result<Vec<LabEvent>, LabError> {
    let mut events = Vec::new();
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    connection.call::<u64>(request, |message| {
        if let InterimMessage::Event(event) = message {
            events.push(event);
        }
        true
    })?;
    Ok(events)
}

/// Returns true if `filter` is `all`, this event kind, or the kind's group.
fn matches_kind(kind: &str, filter: &str) -> bool {
    filter == "all" || kind == filter || kind.split('.').next() == Some(filter)
}

fn check_kind(filter: &str) -> Result<(), LabError> {
    let known = || LabEventKind::names().iter().copied().chain(["all"]);
    if known().any(|kind| matches_kind(kind, filter)) {
        return Ok(());
    }
    let groups = known().map(|kind| kind.split('.').next().unwrap_or(kind));
    let guess = closest_match(filter, known().chain(groups))
        .map(|word| format!("; did you mean {word}?"))
        .unwrap_or_default();
    Err(
        LabError::usage(format!("unknown event kind {filter:?}{guess}"))
            .hint(format!("kinds: {}", known().collect::<Vec<_>>().join(" "))),
    )
}

/// Formats an event as lines, such as `+4.118233 n3  election.started by n3 …`.
fn format_line(context: &Context, event: &LabEvent) -> String {
    let paint = context.out.paint;
    let node = event.node.map_or("–".to_owned(), |node| node.to_string());
    let kind = format!("{:<18}", event.kind_name());
    let kind = match event.kind {
        LabEventKind::NodeServing { .. }
        | LabEventKind::LeaderElected { .. }
        | LabEventKind::QuorumRegained { .. }
        | LabEventKind::WriteAcked { .. } => paint.green(&kind),
        LabEventKind::OwnerChanged(ref change) if change.live_owner().is_none() => paint.red(&kind),
        LabEventKind::FaultOn(_)
        | LabEventKind::NodeExited { .. }
        | LabEventKind::QuorumLost { .. } => paint.red(&kind),
        LabEventKind::ElectionStarted { .. } | LabEventKind::HostStall { .. } => {
            paint.yellow(&kind)
        }
        _ => kind,
    };

    let seconds = event.t_us / 1_000_000;
    let micros = event.t_us % 1_000_000;
    let line = |text: &str| {
        format!("+{seconds}.{micros:06} {node:<3} {kind} {text}")
            .trim_end()
            .to_owned()
    };
    Vec::from_iter(describe(&event.kind).split('\n').map(line)).join("\n")
}

/// Describes the start of an application, or the exit of an application or server.
fn describe_process(kind: &LabEventKind) -> String {
    use LabEventKind as K;
    let (app, code, signal, expected) = match kind {
        K::AppStarted { app, pid } => return format!("{app}, process {pid}"),
        K::AppEnded {
            app,
            code,
            signal,
            expected,
        } => (format!("{app}, "), *code, *signal, *expected),
        K::NodeExited {
            code,
            signal,
            expected,
        } => (String::new(), *code, *signal, *expected),
        _ => return String::new(),
    };
    let own = if expected { "" } else { ", by itself" };
    format!("{app}{}{own}", ExitReason { code, signal })
}

/// Describes a learner synchronization, such as `n1 from 0x100000004, DIFF: received 5 transactions`.
fn describe_sync(kind: &LabEventKind, bytes: Option<u64>) -> String {
    let bytes = bytes.map_or_else(String::new, |bytes| format!(" ({bytes} bytes)"));
    CatchUp::of_event(kind, &[]).map_or_else(String::new, |sync| {
        format!(
            "{} from {}, {}{bytes}",
            sync.id,
            sync.from_zxid,
            sync.describe()
        )
    })
}

/// Formats a wire message, such as `ACKEPOCH n2 → n4, epoch 3, zxid 0x200000001`.
fn format_message(note: &WireMessageDetails) -> String {
    let mut text = format!("{} {} → {}", note.msg, note.from, note.to);
    if let (Some(vote), Some(round)) = (&note.vote, note.round) {
        text.push_str(&format!(" for {vote} in round {round}"));
    }
    if let Some(state) = note.state {
        text.push_str(&format!(", {state}"));
    }
    if let Some(epoch) = note.epoch {
        text.push_str(&format!(", epoch {epoch}"));
    }
    if let Some(zxid) = note.zxid {
        text.push_str(&format!(", zxid {zxid}"));
    }
    match note.fate {
        DeliveryStatus::Delivered => {}
        DeliveryStatus::Held => text.push_str(": held"),
        DeliveryStatus::Dropped => text.push_str(": dropped"),
    }
    text
}

/// Describes the fields of an event, without its kind. An election's result has several lines.
pub(crate) fn describe(kind: &LabEventKind) -> String {
    use LabEventKind as K;
    match kind {
        K::NodeAdded { membership } => format!("{membership}, added to the lab"),
        K::NodeRemoved { membership } => format!("{membership}, removed from the lab"),
        K::NodeSpawned { pid } => format!("process {pid}"),
        K::NodeStarting { version } => format!("version {version}"),
        K::NodeListening { port, address } => format!("{port} port at {address}"),
        K::NodeRecovered {
            zxid,
            znodes,
            took_us,
        } => {
            let took = zklab_base::clock::ms(*took_us);
            format!("{znodes} znodes, zxid {zxid}, in {took} ms")
        }
        K::NodeRole { role, reason } => format!("{role} ({reason})"),
        K::NodeServing { role, epoch, zxid } => format!("as {role}, epoch {epoch}, zxid {zxid}"),
        K::NodeNotServing { why } => why.clone(),
        K::NodeStopping { why, code } => format!("{why}, exit code {code}"),
        K::NodeExited { .. } | K::AppStarted { .. } | K::AppEnded { .. } => describe_process(kind),
        K::OwnerChanged(change) => format!("{}: {}", change.path, change.describe()),
        K::ElectionStarted { reason } => reason.clone(),
        K::ElectionVote {
            round,
            vote,
            zxid,
            epoch,
        } => format!("for {vote} in round {round} (zxid {zxid}, epoch {epoch})"),
        K::ElectionEnded {
            winner,
            round,
            votes,
            early,
        } => {
            let early = if *early { ", unanimous" } else { "" };
            format!("{winner} wins round {round} after {votes} votes{early}")
        }
        K::EpochProposed { epoch } | K::EpochAcked { epoch } => format!("epoch {epoch}"),
        K::LeaderElected { epoch } => format!("a quorum is synchronized, epoch {epoch}"),
        K::ElectionResult(record) => record.lines().join("\n"),
        K::Sync { bytes, .. } => describe_sync(kind, *bytes),
        K::UpToDate { leader, epoch } => format!("by {leader}, epoch {epoch}"),
        K::WireMessage(note) => format_message(note),
        K::FirstCommit { zxid }
        | K::WriteAcked { zxid }
        | K::CatchUpGoal { zxid }
        | K::LastCommit { zxid }
        | K::NodeZxid { zxid } => format!("zxid {zxid}"),
        K::SteppedDown { role, why } => format!("no longer {role}: {why}"),
        K::EpochBumped { from, to } => format!("{from} → {to}"),
        K::QuorumLost { have, need } | K::QuorumRegained { have, need } => {
            format!("voters serving: {have}, needed: {need}")
        }
        K::NetReady { net, took_us } => {
            format!(
                "{net} network created in {} ms",
                zklab_base::clock::ms(*took_us)
            )
        }
        K::FaultFlipped { id, on } => describe_fault_toggle(id, *on),
        K::FaultOn(fault) | K::FaultOff(fault) => format!("{} {}", fault.id, fault.fault),
        K::DiskError { error } => format!("a disk fault returned {error}"),
        K::HostStall { ms } => format!(
            "the host stalled for {}",
            format_duration(ms.saturating_mul(1000))
        ),
        K::LabStarted { settings, .. } => settings.join(" "),
        K::LinksCut { links } if links.is_empty() => "no link is cut".to_owned(),
        K::LinksCut { links } => links.join(" "),
        K::WritePause { took_us } => format_duration(*took_us),
        K::FirstSession { client } => client.clone(),
        K::ClientWaited {
            took_us,
            client,
            is_lower_bound,
        } => describe_wait(client, *took_us, *is_lower_bound),
        K::SessionLost {
            session, client, ..
        }
        | K::SessionResumed { session, client } => format!("{session} of {client}"),
        K::WaitsUnmeasured { why } => why.clone(),
        K::ServerWarning { text, .. } => text.clone(),
        K::LinkSilent { leader, silent_us } => format!(
            "{leader} has had no contact with a majority for {}",
            format_duration(*silent_us)
        ),
        K::NodeSuspended | K::NodeContinued => "by a signal that the lab did not send".to_owned(),
        K::NodeRemoving { has_failed: false } => "the removal has started".to_owned(),
        K::NodeRemoving { has_failed: true } => "the removal has failed".to_owned(),
    }
}

fn describe_wait(client: &str, took_us: u64, is_lower_bound: bool) -> String {
    let bound = if is_lower_bound { "at least " } else { "" };
    let text = format!("{client} {bound}{}", format_duration(took_us));
    text.trim_start().to_owned()
}

fn describe_fault_toggle(id: &str, on: bool) -> String {
    format!("{id} {}", if on { "activated" } else { "deactivated" })
}
