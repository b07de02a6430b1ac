//! Parses and renders the keys `canaries` and `burst` of a scenario's `load` table.

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::links::change::parse_size;
use zklab_ensemble::load::canaries::{BurstConfig, CanaryConfig};

use super::reader::{Section, Value, bounded_choice};

/// Maximum size of one write of a burst, in bytes.
const BURST_SIZE_MAX: u64 = 64 << 20;

/// Parses the canaries of a lab with `node_count` nodes. Returns `None` if there are none.
pub(super) fn parse(load: &Section<'_>, node_count: u8) -> Result<Option<CanaryConfig>, LabError> {
    let burst = load.get("burst");
    let Some(canaries) = load.get("canaries") else {
        return burst.map_or(Ok(None), |burst| {
            Err(burst.error("\"burst\" requires \"canaries\""))
        });
    };
    // The values are checked like a choice, but all of them apply.
    bounded_choice(&canaries, Unit::Time, 10_000, 600_000_000)?;
    let timeouts = canaries
        .items()
        .into_iter()
        .map(|item| item.amount(Unit::Time));
    Ok(Some(CanaryConfig {
        session_timeouts_us: timeouts.collect::<Result<_, _>>()?,
        burst: burst
            .map(|burst| parse_burst(&burst, node_count))
            .transpose()?,
    }))
}

fn parse_burst(value: &Value<'_>, node_count: u8) -> Result<BurstConfig, LabError> {
    let burst = value.section("burst", &["at", "node", "count", "size"])?;
    let (at, size) = (burst.require("at")?, burst.require("size")?);
    let bytes = parse_size(&size.scalar()?).map_err(|why| size.error(why))?;
    if bytes > BURST_SIZE_MAX {
        return Err(size.error("size must be at most 64m"));
    }
    Ok(BurstConfig {
        at_us: at.amount(Unit::Time)?,
        node: burst.require("node")?.node(node_count.into())?,
        count: burst.require("count")?.amount(Unit::Count)?,
        size: bytes as usize,
    })
}

/// Renders the canaries as TOML entries to append to the inline `load` table.
pub(crate) fn to_toml(canaries: &CanaryConfig) -> String {
    let time = |us: &u64| format!("\"{}\"", Unit::Time.render(*us));
    let timeouts: Vec<String> = canaries.session_timeouts_us.iter().map(time).collect();
    let burst = canaries.burst.map_or_else(String::new, |burst| {
        let BurstConfig {
            at_us,
            node,
            count,
            size,
        } = burst;
        let at = time(&at_us);
        format!(", burst = {{ at = {at}, node = \"{node}\", count = {count}, size = {size} }}")
    });
    format!(", canaries = [{}]{burst}", timeouts.join(", "))
}
