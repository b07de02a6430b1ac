//! Parses the `final` table, which defines a scenario's convergence phase.

use zklab_base::error::LabError;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::step;
use zklab_ensemble::fault::step::StepOptions;

use super::model::{FinalCondition, FinalHeal, FinalModel};
use super::reader::{Section, Value, error_at};

pub(super) fn parse_final(top: &Section<'_>, node_count: u8) -> Result<FinalModel, LabError> {
    let mut model = FinalModel {
        heal: FinalHeal::All,
        then: Vec::new(),
    };
    let Some(value) = top.get("final") else {
        return Ok(model);
    };
    let section = value.section("final", &["heal", "then"])?;

    if let Some(heal) = section.get("heal") {
        let text = heal.text()?;
        model.heal = match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["all"] => FinalHeal::All,
            ["random", "core"] | ["random", "core", "quorum"] => FinalHeal::RandomCore,
            ["core", nodes] if !nodes.contains('@') => {
                step::parse(
                    &format!("pause {nodes}"),
                    &StepOptions::default(),
                    node_count,
                )
                .map_err(|error| error_at(&heal, error))?;
                FinalHeal::Core(nodes.split(',').map(expand_numbers).collect())
            }
            _ => {
                return Err(heal
                    .error(format!("invalid value for heal: {text:?}"))
                    .hint("one of \"all\", \"random core quorum\", \"core n1,n2,n3\""));
            }
        };
    }

    for item in section.get("then").iter().flat_map(Value::items) {
        model.then.push(parse_final_condition(&item)?);
    }
    Ok(model)
}

fn parse_final_condition(item: &Value<'_>) -> Result<FinalCondition, LabError> {
    const FINAL_CONDITION_KEYS: [&str; 5] = [
        "core serves within",
        "all serve within",
        "digest equal within",
        "heal all",
        "reload all",
    ];

    let text = item.text()?;
    let text = text.trim();
    match text {
        "heal all" => return Ok(FinalCondition::HealAll),
        "reload all" => return Ok(FinalCondition::Reload),
        _ => {}
    }

    let Some((what, within)) = text.rsplit_once(' ') else {
        return Err(item.error(format!("unknown final step {text:?}")));
    };
    let time = || Unit::Time.parse(within).map_err(|why| item.error(why));
    match what {
        "core serves within" => Ok(FinalCondition::CoreServes(time()?)),
        "all serve within" => Ok(FinalCondition::AllServe(time()?)),
        "digest equal within" => Ok(FinalCondition::DigestEqual(time()?)),
        _ => {
            let guess = zklab_base::error::closest_match(what, FINAL_CONDITION_KEYS)
                .map(|near| format!("; did you mean {near:?}?"))
                .unwrap_or_default();
            Err(item
                .error(format!("unknown final step {text:?}{guess}"))
                .hint(
                    "core serves within 2s, all serve within 2s, digest equal within 3s, heal all, \
                     reload all",
                ))
        }
    }
}
