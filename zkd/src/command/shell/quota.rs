//! The quota commands. Each path with a quota has a limits znode and a stats znode below
//! `/zookeeper/quota`.
//!
//! The chroot does not apply to `/zookeeper/quota`. Apache counterparts: `SetQuotaCommand`,
//! `ListQuotaCommand`, `DelQuotaCommand`.

use zkd::path::{QUOTA, parent};
use zkd::tree::{LIMITS, QuotaFigures, STATS};

use super::asker::{Asker, join};
use super::grammar::{DelQuota, SetQuota};
use super::refusal::Refusal;
use super::show::Out;
use super::znodes::{Done, real};
use crate::command::say;

/// Formats the data of a limits znode. Like Apache's tools, it includes the limits that are not
/// set.
fn text(limits: &QuotaFigures) -> String {
    format!(
        "count={},bytes={}=;byteHardLimit={};countHardLimit={}",
        limits.count, limits.bytes, limits.bytes_hard, limits.count_hard
    )
}

/// Returns the znode below `/zookeeper/quota` that holds the quota of `path`.
fn place(ask: Asker<'_>, path: &str) -> Result<String, Refusal> {
    let path = real(ask, path)?;
    if path.starts_with(QUOTA) {
        return Err(Refusal::usage(format!(
            "cannot set a quota under the path: {QUOTA}"
        )));
    }
    if path == "/" {
        return Err(Refusal::usage(
            "cannot set a quota on the root; specify a path below it",
        ));
    }
    Ok(format!("{QUOTA}{path}"))
}

pub(super) fn set(ask: Asker<'_>, set: &SetQuota) -> Done {
    let place = place(ask, &set.path)?;
    let path = &set.path;
    if !ask.is_there(&real(ask, path)?)? {
        return Err(Refusal::new(format!("{path} does not exist.")));
    }
    // Nested quotas are not tracked, so reject a quota on an ancestor or a descendant.
    let mut above = parent(&place);
    while let Some(one) = above.filter(|one| *one != QUOTA) {
        if ask.is_there(&join(one, LIMITS))? {
            let other = ask.link.shown(&one[QUOTA.len()..]);
            return Err(Refusal::new(format!(
                "{path} has a parent {other} which has a quota"
            )));
        }
        above = parent(one);
    }
    if let Some(other) = below(ask, &place)? {
        let other = ask.link.shown(&other[QUOTA.len()..]);
        return Err(Refusal::new(format!(
            "{path} has a child {other} which has a quota"
        )));
    }
    for (at, _) in place.match_indices('/').skip(3) {
        ask.ensure(&place[..at], None)?;
    }
    ask.ensure(&place, None)?;
    let (limits_path, stats_path) = (join(&place, LIMITS), join(&place, STATS));
    let is_new = !ask.is_there(&limits_path)?;
    let mut limits = QuotaFigures::NONE;
    if !is_new {
        limits = QuotaFigures::parse(&ask.get(&limits_path, false)?.data.unwrap_or_default());
    }
    let figures = [
        (&mut limits.count, set.count),
        (&mut limits.bytes, set.bytes),
        (&mut limits.count_hard, set.count_hard),
        (&mut limits.bytes_hard, set.bytes_hard),
    ];
    for (figure, wanted) in figures {
        *figure = wanted.unwrap_or(*figure);
    }
    if is_new {
        ask.ensure(&limits_path, Some(&text(&limits)))?;
        ask.ensure(&stats_path, Some("count=0,bytes=0"))?;
    } else {
        ask.set(&limits_path, text(&limits), -1)?;
    }
    let used = QuotaFigures::parse(&ask.get(&stats_path, false)?.data.unwrap_or_default());
    for (name, used, limits) in [
        ("count", used.count, [limits.count, limits.count_hard]),
        ("bytes", used.bytes, [limits.bytes, limits.bytes_hard]),
    ] {
        if limits.iter().any(|limit| *limit > -1 && *limit < used) {
            say(&format!(
                "[Warning]: the {name} quota you create is less than the existing {name}:{used}"
            ));
        }
    }
    Ok(())
}

/// Returns a descendant of `quota_node` that has a quota, if any.
fn below(ask: Asker<'_>, place: &str) -> Result<Option<String>, Refusal> {
    let mut left = vec![place.to_owned()];
    while let Some(one) = left.pop() {
        let children = ask.children_left(&one, false)?;
        if one != place && children.iter().any(|name| name == LIMITS) {
            return Ok(Some(one));
        }
        left.extend(children.iter().map(|name| join(&one, name)));
    }
    Ok(None)
}

pub(super) fn list(ask: Asker<'_>, out: &mut Out, path: &str) -> Done {
    let place = place(ask, path)?;
    let limits = join(&place, LIMITS);
    say(&format!("absolute path is {limits}"));
    if !ask.is_there(&limits)? {
        return Err(Refusal::new(format!("quota for {path} does not exist.")));
    }
    for (what, place) in [("quota", limits), ("stat", join(&place, STATS))] {
        let text = ask.get(&place, false)?.data.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        out.line(&format!("Output {what} for {path} {text}"))?;
    }
    Ok(())
}

pub(super) fn delete(ask: Asker<'_>, args: &DelQuota) -> Done {
    let place = place(ask, &args.path)?;
    let limits_path = join(&place, LIMITS);
    if !ask.is_there(&limits_path)? {
        return Err(Refusal::new(format!(
            "Quota does not exist for {}",
            args.path
        )));
    }
    let mut limits = QuotaFigures::parse(&ask.get(&limits_path, false)?.data.unwrap_or_default());
    let figures = [
        (&mut limits.count, args.count),
        (&mut limits.bytes, args.bytes),
        (&mut limits.count_hard, args.count_hard),
        (&mut limits.bytes_hard, args.bytes_hard),
    ];
    let mut is_part = false;
    for (figure, is_meant) in figures {
        if is_meant {
            *figure = -1;
            is_part = true;
        }
    }
    if is_part {
        return ask.set(&limits_path, text(&limits), -1).map(drop);
    }
    for name in ask.children_left(&place, false)? {
        ask.delete(&join(&place, &name), -1)?;
    }
    // Also delete the ancestors that are now empty.
    let mut empty = Some(place.as_str());
    while let Some(one) = empty.filter(|one| *one != QUOTA) {
        if !ask.children_left(one, false)?.is_empty() {
            break;
        }
        ask.delete(one, -1)?;
        empty = parent(one);
    }
    Ok(())
}
