//! Prints the plan of a restore or import, why it is rejected, and what it cannot restore.

use std::io::{self, Write};

use zkd::error::ExitStatus;
use zkd_state::tree::EphemeralKind;

use super::super::znode_text::{self, DataPreview, counted};
use super::super::{CommandError, format, print_stderr};
use super::execute;
use super::plan::{Action, Plan};
use super::survey::LiveState;
use super::target::TargetArgs;

/// Number of znodes that a message lists.
const LISTED_MAX: usize = 10;

/// Prints every write and conflict of a plan, and every ephemeral that it skips.
pub(super) fn print_steps(plan: &Plan<'_>) -> io::Result<()> {
    let mut out = znode_text::buffered_stdout();
    let znodes = &plan.wanted.znodes;
    for &step in &plan.steps {
        let path = plan.path(step);
        let data = || DataPreview::new(znodes[step.index].data, false);
        match step.action {
            Action::Create => writeln!(out, "create    {path} {}", data()),
            Action::SetData => writeln!(out, "setData   {path} {}", data()),
            Action::Delete => writeln!(out, "delete    {path}"),
            Action::OpenAcl | Action::SetAcl | Action::FinishAcl => {
                let acl = format::acl_text(znodes[step.index].acl);
                writeln!(out, "setACL    {path} {acl}")
            }
            Action::AdvanceSequence => {
                let lag = plan.sequence_lags[&step.index];
                writeln!(out, "advance   {path} by {lag}")
            }
        }?;
    }

    for znode in znodes.iter().filter(|znode| znode.is_ephemeral()) {
        writeln!(out, "skip      {} (ephemeral)", znode.path)?;
    }
    for &index in &plan.conflicts {
        writeln!(out, "differs   {}", describe_conflict(plan, index))?;
    }
    out.flush()
}

fn describe_conflict(plan: &Plan<'_>, index: usize) -> String {
    let what = match plan.states[index] {
        LiveState::Present(live) if live.is_ephemeral => "now ephemeral",
        LiveState::Present(live) if !live.acl.is_conflict() => "data",
        LiveState::Present(live) if live.has_other_data => "data and ACL",
        _ => "ACL",
    };
    format!("{} ({what})", plan.wanted.znodes[index].path)
}

/// Joins the first few of `items`, and adds the number of the others.
fn first_few(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let other_count = items.len().saturating_sub(LISTED_MAX);
    let mut listed: Vec<_> = items.take(LISTED_MAX).collect();
    if other_count > 0 {
        listed.push(format!("and {other_count} more"));
    }
    listed.join(separator)
}

/// Fails if the plan has an obstacle, or a conflict that the options do not resolve.
pub(super) fn check_obstacles(plan: &Plan<'_>, options: &TargetArgs) -> Result<(), CommandError> {
    let mut problems = Vec::new();
    if !plan.obstacles.is_empty() {
        let obstacles = plan.obstacles.iter().map(ToString::to_string);
        problems.push(first_few(obstacles, "\n"));
    }
    if !plan.conflicts.is_empty() && !options.keep_existing {
        let conflicts = plan.conflicts.iter();
        problems.push(format!(
            "refusing to overwrite {} with other values in the ensemble: {}\n\
             --keep-existing keeps those values, --overwrite replaces them, and --to writes a copy \
             elsewhere",
            counted(plan.conflicts.len(), "znode"),
            first_few(conflicts.map(|&index| describe_conflict(plan, index)), ", ")
        ));
    }
    if problems.is_empty() {
        return Ok(());
    }
    problems.push("nothing was written".to_owned());
    Err(CommandError::new(ExitStatus::Failure, problems.join("\n")))
}

/// Reports what advancing the sequence counters writes.
pub(super) fn announce_sequence_cost(plan: &Plan<'_>) {
    let (mut numbers, mut bytes) = (0, 0);
    for step in plan
        .steps
        .iter()
        .filter(|s| s.action == Action::AdvanceSequence)
    {
        let lag = u64::from(plan.sequence_lags[&step.index]);
        numbers += lag;
        bytes += lag * execute::request_bytes(plan, *step) as u64;
    }
    if numbers > 0 {
        print_stderr(&format!(
            "note: --advance-sequences costs {} operations, each of which triggers watches, and \
             about {} MB of transaction log on every server",
            2 * numbers,
            bytes.div_ceil(1_000_000)
        ));
    }
}

/// Reports the temporary ACLs before they are set, because the command can be killed.
pub(super) fn announce_temporary_acls(plan: &Plan<'_>) {
    if !plan.temporary.is_empty() {
        print_stderr(&format!(
            "note: using a temporary ACL for {}; if this command is killed, repeat it",
            counted(plan.temporary.len(), "parent")
        ));
    }
}

/// Prints what the plan has changed or would change, and what it cannot restore.
pub(super) fn print_summary(plan: &Plan<'_>, options: &TargetArgs) -> io::Result<()> {
    let indexes = |actions: &'static [Action]| {
        let steps = plan.steps.iter().filter(|s| actions.contains(&s.action));
        steps.map(|step| step.index)
    };
    let mut overwritten: Vec<_> =
        indexes(&[Action::OpenAcl, Action::SetData, Action::SetAcl]).collect();
    overwritten.sort_unstable();
    overwritten.dedup();

    let mut out = znode_text::buffered_stdout();
    writeln!(
        out,
        "{}{} created, {} overwritten, {} deleted, {} already equal",
        if options.dry_run { "dry run: " } else { "" },
        counted(indexes(&[Action::Create]).count(), "znode"),
        overwritten.len(),
        plan.extras.len(),
        plan.unchanged_count
    )?;

    let finished: Vec<_> = indexes(&[Action::FinishAcl])
        .filter(|index| !plan.temporary.contains(index))
        .collect();
    if !finished.is_empty() {
        let paths = paths(plan, finished.iter());
        writeln!(
            out,
            "removed: this client's temporary ACL entry from {paths}"
        )?;
    }

    if !plan.hidden_hashes.is_empty() {
        let paths = paths(plan, plan.hidden_hashes.iter());
        writeln!(
            out,
            "not compared: the password hashes of {paths}, which need ADMIN to read"
        )?;
    }
    if options.overwrite && plan.unchanged_count + overwritten.len() > 0 {
        writeln!(
            out,
            "not compared: whether an existing znode is a container or has a TTL"
        )?;
    }

    for line in describe_kept(plan, options) {
        writeln!(out, "kept: {line}")?;
    }
    for line in describe_unrestorable(plan, options) {
        writeln!(out, "not restored: {line}")?;
    }
    if options.dry_run && !plan.guarded_parents.is_empty() {
        let parents = paths(plan, plan.guarded_parents.iter());
        writeln!(
            out,
            "not checked: the permission to create children of {parents}"
        )?;
    }
    out.flush()
}

fn paths<'a>(plan: &Plan<'_>, indexes: impl ExactSizeIterator<Item = &'a usize>) -> String {
    let paths = indexes.map(|&index| plan.wanted.znodes[index].path.to_string());
    first_few(paths, ", ")
}

fn describe_kept(plan: &Plan<'_>, options: &TargetArgs) -> Vec<String> {
    let mut lines = Vec::new();
    if !plan.conflicts.is_empty() {
        let paths = paths(plan, plan.conflicts.iter());
        lines.push(format!("the other values of {paths}"));
    }
    if !plan.unreadable.is_empty() {
        let paths = paths(plan, plan.unreadable.iter());
        lines.push(format!(
            "{paths}, which this client may not read and did not compare"
        ));
    }
    if plan.kept_extra_count > 0 {
        let reason = if options.delete_extra {
            "because of ephemerals"
        } else {
            "see --delete-extra"
        };
        let subtrees = counted(plan.kept_extra_count, "subtree");
        lines.push(format!(
            "{subtrees} that the source does not have ({reason})"
        ));
    }
    lines
}

fn describe_unrestorable(plan: &Plan<'_>, options: &TargetArgs) -> Vec<String> {
    let znodes = &plan.wanted.znodes;
    let mut lines = Vec::new();
    if !plan.steps.is_empty() {
        lines.push(if options.advance_sequences {
            "the versions, zxids and times of the written znodes".to_owned()
        } else {
            "the versions, zxids, times and sequence counters of the written znodes".to_owned()
        });
    }

    let ephemeral_count = znodes.iter().filter(|znode| znode.is_ephemeral()).count();
    if ephemeral_count > 0 {
        let ephemerals = counted(ephemeral_count, "ephemeral");
        lines.push(format!(
            "{ephemerals}, which only the owning session can create"
        ));
    }

    let created = plan.steps.iter().filter(|s| s.action == Action::Create);
    let is_ttl = |index: usize| matches!(znodes[index].kind, EphemeralKind::Ttl(_));
    let ttl_count = created.filter(|step| is_ttl(step.index)).count();
    if ttl_count > 0 {
        let znodes = counted(ttl_count, "TTL znode");
        lines.push(format!(
            "the age of {znodes}; the time to live starts again"
        ));
    }

    if !plan.sequence_lags.is_empty() && !options.advance_sequences {
        lines.push(format!(
            "the sequence counter of {}. New sequential children may sort before the old ones or \
             fail with NodeExists; see --advance-sequences",
            paths(plan, plan.sequence_lags.keys())
        ));
    }
    if plan.wanted.omits_reserved {
        lines.push("/zookeeper, with the quotas and the member list".to_owned());
    }
    lines
}
