//! Chooses the cases of a sweep from the requests of earlier runs.
//!
//! Each fault is aimed at the first request of each kind in which it can matter. Later requests of
//! a kind are targets if other code probably handles them: those of a second session, which may
//! wait where the first did not, and those that set a watch again after an event.

use std::collections::{HashMap, HashSet};

use serde::Serialize;
use zklab_net::relay::{HexSessionId, TraceKind, TraceRecord};
use zklab_net::traffic::sessions::{Ephemerals, histories};
use zklab_net::traffic::{self, pattern};

use super::injection::{Injection, RequestFault, SHORT_ABSENCE};
use super::kind::RequestKind;

/// The user's restrictions of a sweep.
#[derive(Clone, Debug)]
pub struct CaseFilter {
    /// The faults that the user chose. Empty means all.
    pub faults: Vec<RequestFault>,
    /// The faults that the test was not written for.
    pub waived: Vec<RequestFault>,
    /// If not empty, only kinds that match one of these patterns are targets.
    pub only: Vec<String>,
    /// Kinds that match one of these patterns are not targets.
    pub ignore: Vec<String>,
    /// Number of requests of each kind that are targets.
    pub targets_per_kind: usize,
}

impl CaseFilter {
    fn allows(&self, fault: RequestFault, kind: &RequestKind) -> bool {
        let texts = [
            kind.to_string(),
            format!("{} {}", kind.op, kind.path),
            kind.op.clone(),
            kind.path.clone(),
        ];
        let is_match = |wanted: &String| texts.iter().any(|text| pattern::is_match(wanted, text));
        (self.faults.is_empty() || self.faults.contains(&fault))
            && !self.waived.contains(&fault)
            && (self.only.is_empty() || self.only.iter().any(is_match))
            && !self.ignore.iter().any(is_match)
    }
}

/// One request of a trace, and the state of its session.
#[derive(Debug)]
struct Occurrence {
    /// Index of the request in the trace.
    index: usize,
    session: Option<HexSessionId>,
    sets_watch: bool,
    creates_ephemeral: bool,
    /// Whether the session owned an ephemeral znode after the response.
    owns_ephemeral: bool,
    /// Whether the session had received a watch event before the request.
    follows_event: bool,
    has_succeeded: bool,
    has_several_children: bool,
    /// Whether the session later changes a znode other than its ephemeral ones while it owns any.
    precedes_guarded_write: bool,
}

impl Occurrence {
    /// Returns true if the fault can make a difference at this request.
    fn is_worth_injecting(&self, fault: RequestFault, op: &str) -> bool {
        let changes_session = self.sets_watch || self.creates_ephemeral;
        // A contender of a lock or election learns from this request that it has won.
        let may_acquire = self.owns_ephemeral && op == "getChildren";
        let reads_as_owner = self.owns_ephemeral && !self.sets_watch && !traffic::is_write(op);
        match fault {
            RequestFault::DropRequest => true,
            RequestFault::DropResponse => traffic::is_write(op) && self.has_succeeded,
            RequestFault::Expire => changes_session || self.owns_ephemeral,
            RequestFault::PauseClient => self.creates_ephemeral || may_acquire || reads_as_owner,
            RequestFault::Disconnect => changes_session || may_acquire,
            RequestFault::ReorderChildren => self.has_several_children,
            RequestFault::Outage => self.creates_ephemeral || may_acquire,
        }
    }
}

/// Returns the kinds of request in the order of their first use, each with its occurrences.
fn occurrences(trace: &[TraceRecord]) -> Vec<(RequestKind, Vec<Occurrence>)> {
    let mut found: Vec<(RequestKind, Vec<Occurrence>)> = Vec::new();
    let mut positions = HashMap::new();
    let mut pending = HashMap::new();
    let mut notified = HashSet::new();
    let mut ephemerals = Ephemerals::default();
    let mut last_guarded_writes = HashMap::new();

    let records = trace.iter().zip(RequestKind::of_each(trace));
    for (index, (record, kind)) in records.enumerate() {
        if is_guarded_write(record, &ephemerals) {
            last_guarded_writes.insert(record.session, index);
        }
        ephemerals.observe(record);

        if let Some(kind) = kind {
            let at = *positions.entry(kind.clone()).or_insert_with(|| {
                found.push((kind, Vec::new()));
                found.len() - 1
            });
            pending.insert((record.conn, record.xid), (at, found[at].1.len()));
            found[at].1.push(Occurrence {
                index,
                session: record.session,
                sets_watch: traffic::sets_watch(record),
                creates_ephemeral: false,
                owns_ephemeral: false,
                follows_event: notified.contains(&record.session),
                has_succeeded: false,
                has_several_children: false,
                precedes_guarded_write: false,
            });
        } else if record.kind == TraceKind::Event {
            notified.insert(record.session);
        } else if record.kind == TraceKind::Response
            && let Some((at, number)) = pending.remove(&(record.conn, record.xid))
        {
            let writes = traffic::applied_writes(record);
            let mut modes = writes.iter().map(|write| write.mode);
            let occurrence = &mut found[at].1[number];
            occurrence.has_succeeded = traffic::is_success(record);
            occurrence.has_several_children = record.has_several_children();
            occurrence.creates_ephemeral = modes.any(traffic::is_ephemeral);
            occurrence.owns_ephemeral = ephemerals.owned_by(record.session).next().is_some();
        }
    }

    for occurrence in found.iter_mut().flat_map(|(_, all)| all) {
        let last = last_guarded_writes.get(&occurrence.session);
        occurrence.precedes_guarded_write = last.is_some_and(|index| *index > occurrence.index);
    }
    found
}

/// Returns true if the owner of an ephemeral znode, such as a lock, has changed another znode.
fn is_guarded_write(record: &TraceRecord, ephemerals: &Ephemerals) -> bool {
    let owned = || ephemerals.owned_by(record.session);
    traffic::applied_writes(record).iter().any(|write| {
        owned().next().is_some()
            && !traffic::is_ephemeral(write.mode)
            && owned().all(|(path, _)| path != write.path)
    })
}

/// Returns the injection that hits the request at `index` of a trace.
fn injection_for_request(
    trace: &[TraceRecord],
    index: usize,
    fault: RequestFault,
    kind: &RequestKind,
) -> Injection {
    let nth = match fault {
        RequestFault::ReorderChildren => 1,
        _ => kind.count_selected_requests(&trace[..=index]).max(1),
    };
    Injection {
        fault,
        kind: kind.clone(),
        nth,
        absence: (fault == RequestFault::Expire).then_some(SHORT_ABSENCE),
    }
}

/// Returns the kinds of request in a trace, in the order of their first use.
pub(super) fn kinds(trace: &[TraceRecord]) -> Vec<RequestKind> {
    let mut seen = HashSet::new();
    let kinds = RequestKind::of_each(trace).into_iter().flatten();
    kinds.filter(|kind| seen.insert(kind.clone())).collect()
}

/// The part of a run's requests that the cases of a sweep target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Coverage {
    pub(crate) requests: usize,
    pub(crate) targeted_requests: usize,
    pub(crate) sessions: usize,
    pub(crate) targeted_sessions: usize,
    /// Largest number of requests of one kind.
    pub(crate) depth: usize,
    /// Names of the faults that the user waived.
    pub(crate) waived_faults: Vec<&'static str>,
    /// Names of the other faults that have no case.
    pub(crate) untried_faults: Vec<&'static str>,
}

impl Coverage {
    /// Returns the clause that a verdict needs if the sweep left out faults or requests.
    pub(super) fn qualification(&self) -> String {
        let mut text = String::new();
        if !self.waived_faults.is_empty() {
            text = format!("; waived: {}", self.waived_faults.join(", "));
        }
        if self.targeted_requests == self.requests {
            return text;
        }
        text += &format!(
            "; faults targeted only {} of {} requests",
            self.targeted_requests, self.requests
        );
        if self.targeted_sessions < self.sessions {
            text += &format!(
                " and {} of {} sessions",
                self.targeted_sessions, self.sessions
            );
        }
        text
    }

    /// Describes what the sweep did not try, and how to try it.
    pub(super) fn notices(&self) -> Vec<String> {
        let mut notices = Vec::new();
        if self.targeted_requests < self.requests && self.depth > 1 {
            notices.push(format!(
                "not tried: later requests of each kind; --depth {} targets all, and \
                 `pytest --zklab-sweep` or @ZkLabSweep sweeps each test on its own",
                self.depth
            ));
        }
        if !self.untried_faults.is_empty() {
            notices.push(format!(
                "faults not tried (not selected, or no request applies): {}",
                self.untried_faults.join(", ")
            ));
        }
        notices
    }
}

/// Returns the requests of one kind at which a fault is injected.
fn targets<'o>(
    fault: RequestFault,
    kind: &RequestKind,
    all: &'o [Occurrence],
    filter: &CaseFilter,
) -> Vec<&'o Occurrence> {
    // Only fencing protects against a pause, and only a write to ZooKeeper can be fenced here.
    let needs_write = fault == RequestFault::PauseClient && filter.faults.is_empty();
    let targets = all.iter().filter(|request| {
        request.is_worth_injecting(fault, &kind.op)
            && (request.precedes_guarded_write || !needs_write)
    });
    let Some(first) = targets
        .clone()
        .next()
        .filter(|_| filter.allows(fault, kind))
    else {
        return Vec::new();
    };

    // One case changes the order for all requests of the kind.
    if fault == RequestFault::ReorderChildren {
        return vec![first];
    }

    let mut chosen: Vec<&Occurrence> = targets.clone().take(filter.targets_per_kind).collect();
    // An outage hits all sessions at once.
    if (first.sets_watch || first.creates_ephemeral) && fault != RequestFault::Outage {
        chosen.extend(
            targets
                .clone()
                .find(|request| request.session != first.session),
        );
    }
    if first.sets_watch && fault == RequestFault::DropRequest {
        chosen.extend(targets.clone().find(|request| request.follows_event));
    }

    chosen.sort_by_key(|request| request.index);
    chosen.dedup_by_key(|request| request.index);
    chosen
}

/// Returns where to expire an application that has no watch or ephemeral znode, but must still
/// replace its session: at the first request of the first two sessions that send another one, or
/// else at the first request of all.
fn stateless_expiry_targets<'k>(
    kinds: &'k [(RequestKind, Vec<Occurrence>)],
    filter: &CaseFilter,
) -> Vec<(&'k RequestKind, &'k Occurrence)> {
    let all = kinds
        .iter()
        .flat_map(|(kind, all)| all.iter().map(move |request| (kind, request)));
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, request)| request.index);
    let mut lasts: HashMap<_, _> = all
        .iter()
        .map(|(_, request)| (request.session, request.index))
        .collect();
    all.retain(|(kind, _)| filter.allows(RequestFault::Expire, kind));
    let first = all.first().copied();
    all.retain(|(_, request)| lasts.remove(&request.session) > Some(request.index));
    all.truncate(2);
    if all.is_empty() {
        Vec::from_iter(first)
    } else {
        all
    }
}

/// Returns the cases for the run without faults, the most promising ones first, and their coverage.
pub(super) fn cases_from_baseline(
    baseline: &[TraceRecord],
    filter: &CaseFilter,
) -> (Vec<Injection>, Coverage) {
    let kinds = occurrences(baseline);
    let mut chosen = Vec::new();
    for (kind, all) in &kinds {
        for fault in RequestFault::ALL {
            let ranked = targets(fault, kind, all, filter).into_iter().enumerate();
            chosen.extend(ranked.map(|(rank, request)| (rank, fault, kind, request)));
        }
    }

    // Another order applies to the requests with a watch and to those without one.
    let mut reordered_paths = HashSet::new();
    chosen.retain(|(_, fault, kind, _)| {
        *fault != RequestFault::ReorderChildren || reordered_paths.insert(&kind.path)
    });

    let has_case = |chosen: &[(_, RequestFault, _, _)], fault| {
        chosen.iter().any(|(_, other, ..)| *other == fault)
    };
    if !has_case(&chosen, RequestFault::Expire) {
        let targets = stateless_expiry_targets(&kinds, filter).into_iter();
        chosen.extend(targets.map(|(kind, request)| (0, RequestFault::Expire, kind, request)));
    }

    // An application without ephemeral znodes meets one outage, when it has set its watches.
    if !has_case(&chosen, RequestFault::Outage) {
        let firsts = kinds.iter().map(|(kind, all)| (kind, &all[0]));
        let mut firsts = firsts.filter(|(kind, _)| filter.allows(RequestFault::Outage, kind));
        let last = firsts.rfind(|(_, request)| {
            request.sets_watch || filter.faults.contains(&RequestFault::Outage)
        });
        chosen.extend(last.map(|(kind, request)| (0, RequestFault::Outage, kind, request)));
    }

    chosen.sort_by_key(|(rank, fault, kind, _)| {
        (*rank, *fault, kind.mode.as_deref() == Some("persistent"))
    });

    let all = kinds.iter().flat_map(|(_, all)| all);
    let targeted = chosen.iter().map(|(.., request)| *request);
    let untried = RequestFault::ALL
        .into_iter()
        .filter(|fault| !has_case(&chosen, *fault) && !filter.waived.contains(fault));
    let coverage = Coverage {
        requests: all.clone().count(),
        targeted_requests: HashSet::<_>::from_iter(targeted.clone().map(|request| request.index))
            .len(),
        sessions: HashSet::<_>::from_iter(all.map(|request| request.session)).len(),
        targeted_sessions: HashSet::<_>::from_iter(targeted.map(|request| request.session)).len(),
        depth: kinds.iter().map(|(_, all)| all.len()).max().unwrap_or(0),
        waived_faults: filter.waived.iter().map(|fault| fault.name()).collect(),
        untried_faults: untried.map(RequestFault::name).collect(),
    };

    let cases = chosen.iter().map(|(_, fault, kind, request)| {
        injection_for_request(baseline, request.index, *fault, kind)
    });
    (cases.collect(), coverage)
}

/// Returns faults for the requests with which a client restored its watches and ephemeral znodes
/// after its session had expired.
pub(super) fn recovery_faults(trace: &[TraceRecord], filter: &CaseFilter) -> Vec<Injection> {
    let sessions = histories(trace);
    let replacements = sessions.iter().filter(|session| session.replaces.is_some());
    let replacements: Vec<_> = replacements.map(|session| Some(session.id)).collect();
    let mut faults = Vec::new();
    for (kind, all) in occurrences(trace) {
        let mut recoveries = all.iter().filter(|one| replacements.contains(&one.session));
        let Some(one) = recoveries.find(|one| one.sets_watch || one.creates_ephemeral) else {
            continue;
        };
        for fault in [RequestFault::DropResponse, RequestFault::DropRequest] {
            if one.is_worth_injecting(fault, &kind.op) && filter.allows(fault, &kind) {
                faults.push(injection_for_request(trace, one.index, fault, &kind));
            }
        }
    }
    faults
}

/// Adapts an injection whose request did not occur in a run. The run may have sent fewer requests
/// of that kind, or used a generated name that `known`, the kinds of the baseline, lack.
pub(super) fn retarget_missed_injection(
    missed: &Injection,
    trace: &[TraceRecord],
    known: &[RequestKind],
) -> Injection {
    let count = missed.kind.count_selected_requests(trace);
    if count > 0 {
        return Injection {
            nth: missed.nth.min(count),
            ..missed.clone()
        };
    }

    let new = kinds(trace)
        .into_iter()
        .filter(|kind| !known.contains(kind));
    let similar = new.filter(|kind| kind.with_path(missed.kind.path.clone()) == missed.kind);
    let merged = similar.filter_map(|kind| pattern::merge(&kind.path, &missed.kind.path));
    match merged.min_by_key(|path| path.matches('*').count()) {
        Some(path) => Injection {
            kind: missed.kind.with_path(path),
            ..missed.clone()
        },
        None => missed.clone(),
    }
}

#[cfg(test)]
mod tests {
    use zklab_net::traffic::test_trace::TestTrace;

    use super::*;

    fn filter(only: &[&str]) -> CaseFilter {
        CaseFilter {
            faults: Vec::new(),
            waived: Vec::new(),
            only: only.iter().map(ToString::to_string).collect(),
            ignore: Vec::new(),
            targets_per_kind: 1,
        }
    }

    fn texts(cases: &[Injection]) -> Vec<String> {
        cases.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn session_faults_hit_requests_of_a_lock_holder() {
        let mut trace = TestTrace::default();
        trace
            .connect(1)
            .push_successful_request(1, "setData /count");
        trace.push_successful_request(1, "create /l/n- ephemeral-sequential");
        trace.push_successful_request(1, "setData /count");
        assert_eq!(
            texts(&cases_from_baseline(&trace.records, &filter(&["setData"])).0),
            [
                "drop-response:setData /count",
                "expire@500ms:setData /count #2",
                "drop-request:setData /count",
            ]
        );
        assert_eq!(
            cases_from_baseline(&trace.records, &filter(&["/l/*"])).0[0].to_string(),
            "drop-response:create /l/n-* (ephemeral, sequential)"
        );
    }

    #[test]
    fn pause_is_a_default_only_for_a_holder_that_writes() {
        let has_pause = |write: &str, faults: &[RequestFault]| {
            let mut trace = TestTrace::default();
            trace.push_successful_request(1, "create /lock ephemeral");
            trace.push_successful_request(1, write);
            let faults = faults.to_vec();
            let (cases, _) = cases_from_baseline(
                &trace.records,
                &CaseFilter {
                    faults,
                    ..filter(&[])
                },
            );
            cases
                .iter()
                .any(|one| one.fault == RequestFault::PauseClient)
        };
        assert!(has_pause("setData /count", &[]));
        assert!(!has_pause("delete /lock", &[]));
        assert!(has_pause("delete /lock", &[RequestFault::PauseClient]));
    }

    #[test]
    fn each_path_with_several_children_is_reordered_once() {
        for count in 0..4 {
            let mut trace = TestTrace::default();
            for (session, path, count) in [
                (1, "/a", 0),
                (1, "/a", count),
                (2, "/a", count),
                (2, "/b", 5),
            ] {
                trace.push_successful_request(session, &format!("getChildren {path} watch"));
                trace.records.last_mut().unwrap().children = Some(count);
            }
            trace.push_successful_request(1, "getChildren /a");
            trace.records.last_mut().unwrap().children = Some(count);

            let filter = CaseFilter {
                faults: vec![RequestFault::ReorderChildren],
                ignore: vec!["/b".to_owned()],
                targets_per_kind: 9,
                ..filter(&[])
            };
            let expected = (count > 1).then_some("reorder-children:getChildren /a (watch)");
            let (cases, _) = cases_from_baseline(&trace.records, &filter);
            assert_eq!(texts(&cases), Vec::from_iter(expected));
        }
    }

    #[test]
    fn many_siblings_are_one_kind() {
        let mut trace = TestTrace::default();
        for name in ["ann", "bob", "cy", "di", "ed"] {
            trace.push_successful_request(1, &format!("getData /users/{name}"));
        }
        let (cases, coverage) = cases_from_baseline(&trace.records, &filter(&[]));
        assert_eq!((coverage.targeted_requests, coverage.requests), (1, 5));
        assert_eq!(
            texts(&cases),
            [
                "expire@500ms:getData /users/*",
                "drop-request:getData /users/*"
            ]
        );
    }

    #[test]
    fn recovery_after_an_expiry_is_a_target() {
        let mut trace = TestTrace::default();
        trace
            .connect(1)
            .push_successful_request(1, "getData /a watch")
            .expire(1, 2);
        trace.push_successful_request(2, "getData /a watch");
        let faults = recovery_faults(&trace.records, &filter(&[]));
        assert_eq!(texts(&faults), ["drop-request:getData /a (watch) #2"]);
    }

    #[test]
    fn random_names_become_wildcards_after_a_miss() {
        let mut trace = TestTrace::default();
        trace.push_successful_request(1, "getData /tmp-xq/key");
        let missed: Injection = "drop-request:getData /tmp-zr/key".parse().unwrap();
        let next = retarget_missed_injection(&missed, &trace.records, &[]);
        assert_eq!(next.to_string(), "drop-request:getData /*/key");
    }
}
