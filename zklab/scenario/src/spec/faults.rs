//! Parses the `[[fault]]` tables, which define a scenario's random faults.

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::link_settings::random_link_settings;
use zklab_ensemble::fault::step;
use zklab_ensemble::fault::step::StepOptions;

use super::action::{self, WrittenAction};
use super::model::RandomFaultSpec;
use super::reader::{Section, Value, bounded_choice, error_at};

/// Maximum expected number of random faults in one plan, which is held in memory.
const EXPECTED_RANDOM_FAULTS_MAX: u64 = 1_000_000;

/// The values of a random fault's `kind`.
pub(super) const RANDOM_KINDS: [&str; 5] = ["process", "partition", "link", "disk", "clock"];

/// Parses all `[[fault]]` tables.
pub(super) fn parse_faults(
    top: &Section<'_>,
    node_count: u8,
) -> Result<Vec<RandomFaultSpec>, LabError> {
    let Some(value) = top.get("fault") else {
        return Ok(Vec::new());
    };
    let items = value.items();
    let faults: Result<Vec<_>, _> = items
        .iter()
        .map(|item| parse_fault(item, node_count))
        .collect();
    let faults = faults?;
    if faults.iter().all(|fault| fault.weight == 0) {
        return Err(value.error("every fault has weight 0, so none can be chosen"));
    }
    Ok(faults)
}

fn parse_fault(item: &Value<'_>, node_count: u8) -> Result<RandomFaultSpec, LabError> {
    let link_settings = random_link_settings();
    let link_keys = Vec::from_iter(link_settings.iter().map(|(key, _)| *key));
    let mut keys = vec!["kind", "do", "style", "on", "weight", "hold", "max_down"];
    keys.extend_from_slice(&link_keys);
    keys.push("as");

    let section = item.section("a fault", &keys)?;
    let kind = section.require("kind")?.one_of(&RANDOM_KINDS)?;

    let check_key = |key: &'static str, is_allowed: bool| match section.get(key) {
        Some(value) if !is_allowed => {
            Err(value.error(format!("a {kind} fault does not accept {key:?}")))
        }
        _ => Ok(()),
    };
    check_key("do", kind != "link")?;
    check_key("style", kind == "partition")?;
    check_key("max_down", kind == "process")?;
    check_key("as", kind == "process")?;
    for &key in &link_keys {
        check_key(key, kind == "link")?;
    }

    let mut settings = Vec::new();
    for (key, unit) in link_settings {
        if let Some(value) = section.get(key) {
            settings.push((key.to_owned(), unit, value.choice(unit)?));
        }
    }
    if kind == "link" && settings.is_empty() {
        let (last, others) = link_keys.split_last().expect("link settings exist");
        let others = others.join(", ");
        let cause = format!("a link fault needs at least one of {others} and {last}");
        return Err(section.error(cause));
    }

    let model = RandomFaultSpec {
        line: section.line(),
        do_: parse_actions(&section)?,
        style: section
            .get("style")
            .map_or(Ok(Vec::new()), |value| value.texts())?,
        on: section
            .get("on")
            .map_or(Ok(Vec::new()), |value| value.texts())?,
        weight: section
            .get("weight")
            .map_or(Ok(1), |value| value.amount(Unit::Count))?,
        hold: match section.get("hold") {
            Some(hold) => bounded_choice(&hold, Unit::Time, 1_000, 3_600_000_000)?,
            None => AmountDistribution::Between(50_000, 800_000),
        },
        keeps_quorum: match section.get("max_down") {
            Some(value) => value.one_of(&["minority", "all"])? == "minority",
            None => true,
        },
        kind,
        settings,
    };

    if model.kind != "link" && model.do_.is_empty() {
        return Err(section.error(format!("a {} fault needs \"do\"", model.kind)));
    }
    validate_random_fault(&section, &model, node_count)?;
    Ok(model)
}

/// Validates the targets, actions and styles of a random fault before the run starts.
fn validate_random_fault(
    section: &Section<'_>,
    model: &RandomFaultSpec,
    node_count: u8,
) -> Result<(), LabError> {
    let takes_target =
        |text: &String| action::action_with_placeholder(&model.kind, text) != text.into();
    if let Some(on) = section.get("on")
        && model.kind == "partition"
        && !model.do_.iter().any(takes_target)
    {
        return Err(on.error("\"on\" applies only to the partitions isolate and one-way"));
    }

    for target in section.get("on").iter().flat_map(Value::items) {
        step::parse(
            &format!("pause {}", target.text()?),
            &StepOptions::default(),
            node_count,
        )
        .map_err(|error| error_at(&target, error))?;
    }

    for item in section.get("do").iter().flat_map(Value::items) {
        let text = action::action_with_placeholder(&model.kind, &item.text()?);
        for style in model.style.iter().map(Some).chain([None]) {
            let options = StepOptions {
                style: style.cloned(),
                ..StepOptions::default()
            };
            text.parse_fault(&options, node_count)
                .map_err(|error| error_at(&item, error))?;
        }
    }
    Ok(())
}

/// Returns the candidate actions, with each `kill` once for each value of `as`. Other actions are
/// repeated as often, so that their probability stays the same.
fn parse_actions(section: &Section<'_>) -> Result<Vec<String>, LabError> {
    let actions = section.get("do").map_or(Ok(Vec::new()), |v| v.texts())?;
    let Some(value) = section.get("as") else {
        return Ok(actions);
    };
    let modes = value.each_one_of(&["process", "host"])?;
    let is_kill = |text: &String| WrittenAction::from(text).is_kill();
    if !actions.iter().any(is_kill) {
        return Err(value.error("\"as\" applies only to a fault whose \"do\" includes kill"));
    }
    let mut expanded = Vec::new();
    for text in &actions {
        expanded.extend(modes.iter().map(|mode| {
            if is_kill(text) {
                format!("{text} as {mode}")
            } else {
                text.clone()
            }
        }));
    }
    Ok(expanded)
}

/// Checks that the duration and the pace allow at least one random fault, and not too many.
pub(super) fn check_pace(
    top: &Section<'_>,
    duration: &AmountDistribution,
    pace: &AmountDistribution,
) -> Result<(), LabError> {
    let culprit = || top.require("pace").or_else(|_| top.require("duration"));
    if pace.smallest() < 1_000 {
        return Err(culprit()?.error("pace must be at least 1ms"));
    }
    match find_pace_problem(duration, pace) {
        Some((cause, hint)) => Err(culprit()?.error(cause).hint(hint)),
        None => Ok(()),
    }
}

/// Returns a cause and a hint if the duration and the pace give no random fault, or too many.
pub(super) fn find_pace_problem(
    duration: &AmountDistribution,
    pace: &AmountDistribution,
) -> Option<(String, &'static str)> {
    let (length, first) = (duration.largest(), pace.smallest());
    if length <= first {
        let (length, first) = (Unit::Time.render(length), Unit::Time.render(first));
        let cause = format!("the run ends after {length}, but no fault starts before {first}");
        return Some((cause, "use a longer duration or a shorter pace"));
    }
    (length / first.midpoint(pace.largest()) > EXPECTED_RANDOM_FAULTS_MAX).then(|| {
        let cause = format!(
            "this duration and pace give more than {EXPECTED_RANDOM_FAULTS_MAX} faults in one run"
        );
        (cause, "use a shorter duration and more seeds")
    })
}

#[cfg(test)]
mod tests {
    use crate::spec::Scenario;

    fn parse(lines: &str) -> Result<Scenario, String> {
        Scenario::parse("x.toml", &format!("name = \"x\"\n{lines}")).map_err(|error| error.cause)
    }

    #[test]
    fn as_applies_to_kills() {
        let text = r#"fault = [{ kind = "process", do = ["kill", "pause"], as = "host" }]"#;
        let scenario = parse(text).unwrap();
        assert_eq!(scenario.faults[0].do_, ["kill as host", "pause"]);
        assert!(scenario.needs_links());
        for invalid in [text.replace("kill", "stop"), text.replace("host", "hots")] {
            assert!(parse(&invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn disk_and_clock_faults_need_no_links() {
        let text = r#"fault = [{ kind = "disk", do = "full" }, { kind = "clock", do = "freeze" }]"#;
        assert!(!parse(text).unwrap().needs_links());
        let text = r#"step = [{ do = "kill n1", as = ["process", "host"] }]"#;
        assert!(parse(text).unwrap().needs_links());
    }

    #[test]
    fn scenarios_that_cannot_run_as_written_are_rejected() {
        let fault = r#"fault = [{ kind = "process", do = "kill" }]"#;
        for (lines, cause) in [
            (format!("duration = \"100ms\"\n{fault}"), "no fault starts"),
            (
                format!("duration = \"600m\"\npace = \"1ms\"\n{fault}"),
                "more than",
            ),
            (
                r#"fault = [{ kind = "partition", do = "ring", on = "n1" }]"#.to_owned(),
                "applies only to",
            ),
            ("seeds = 0".to_owned(), "at least 1"),
            (
                r#"step = [{ after = "s2", do = "heal" }, { do = "heal" }]"#.to_owned(),
                "waits for itself",
            ),
        ] {
            let error = parse(&lines).unwrap_err();
            assert!(error.contains(cause), "{lines}: {error}");
        }
    }
}
