//! `zklab check`: checks a recorded history or a whole run, or
//! compares the transaction logs of stopped servers.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use zklab_base::clock::{ms, now_us};
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_check::history::History;
use zklab_check::{Rule, check_history, hide_local_session_close_zxids, logs};
use zklab_scenario::recompute_verdict;

use super::args::check::CheckArgs;
use super::output;
use crate::client::{check_servers, output as report};
use crate::context::Context;

pub(crate) fn run(context: &Context, args: &CheckArgs) -> Result<Exit, LabError> {
    if let Some(dir) = args.history.as_ref().filter(|_| args.verdict) {
        let record = recompute_verdict(dir)?;
        output::case(&context.out, &record);
        return Ok(record.verdict.exit());
    }

    let rules = resolve_rules(&args.only)?;
    let mut clean = true;
    let mut is_complete = true;
    if let Some(path) = &args.history {
        let begun = now_us();
        let mut history = History::open(path)?;
        hide_local_session_close_zxids(&mut history);
        if history.ops.is_empty() {
            let cause = format!(
                "{} contains no operations, so there is nothing to check",
                path.display()
            );
            return Err(LabError::new(Exit::Inconclusive, cause));
        }
        if let Some(servers) = &args.external.servers {
            return check_servers::run(context, servers, &args.external, path, &history, &rules);
        }

        let mut verdict = check_history(&history, &rules);
        if history.end.is_none() {
            is_complete = false;
            verdict.notes.push(
                "the history is incomplete (the workload was interrupted, or the final state \
                 could not be read), so writes lost at the end cannot be detected"
                    .to_owned(),
            );
        }
        let took = ms(now_us() - begun);

        if let Some(to) = &args.export {
            export(&history, to).map_err(|error| {
                LabError::usage(format!("cannot write {}: {error}", to.display()))
                    .hint("the file for --export must not exist yet")
            })?;
        }
        let name = path.display().to_string();
        report::print_verdict(&context.out, &name, history.ops.len(), took, &verdict);
        clean &= verdict.is_clean();
    }

    if !args.data.is_empty() {
        let dirs = args.data.iter();
        let named: Vec<_> = dirs.map(|dir| (dir.display().to_string(), dir)).collect();
        let verdict = logs::compare(&named)?;
        report::print_log_comparison(&context.out, &verdict);
        clean &= verdict.violation.is_none();
        if clean && verdict.compared == 0 {
            let cause = "no transaction is in two of these directories, so nothing was compared";
            return Err(LabError::new(Exit::Inconclusive, cause)
                .hint("give --data the data directories of at least two servers"));
        }
    }

    Ok(match (clean, is_complete) {
        (false, _) => Exit::Bug,
        (true, false) => Exit::Inconclusive,
        (true, true) => Exit::Ok,
    })
}

fn export(history: &History, to: &Path) -> io::Result<()> {
    let mut file = BufWriter::new(File::create_new(to)?);
    for call in history.single_znode_ops() {
        serde_json::to_writer(&mut file, &call)?;
        file.write_all(b"\n")?;
    }
    file.flush()
}

/// Resolves rule names; no names means all rules. A unique prefix of a name is enough.
fn resolve_rules(prefixes: &[String]) -> Result<Vec<Rule>, LabError> {
    if prefixes.is_empty() {
        return Ok(Rule::ALL.to_vec());
    }
    let mut rules = Vec::new();
    for word in prefixes {
        let found = Rule::ALL
            .into_iter()
            .filter(|rule| rule.name().starts_with(word.as_str()));
        let exact = Rule::ALL.into_iter().find(|rule| rule.name() == word);
        let found: Vec<Rule> = exact.map_or_else(|| found.collect(), |rule| vec![rule]);
        let [rule] = found[..] else {
            let names = Rule::ALL.map(Rule::name);
            let guess = closest_match(word, names)
                .map(|name| format!("; did you mean {name}?"))
                .unwrap_or_default();
            let failure = LabError::usage(format!("unknown rule {word:?}{guess}"));
            return Err(failure.hint(format!("one of {}", names.join(" "))));
        };
        rules.push(rule);
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_match_by_unique_prefix() {
        let of = |words: &[&str]| {
            resolve_rules(&words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(
            of(&["zxid", "watch"]),
            Ok(vec![Rule::ZxidOrder, Rule::Watches])
        );
        assert_eq!(of(&["sync"]), Ok(vec![Rule::Sync]));
        assert_eq!(of(&[]).unwrap().len(), Rule::ALL.len());
        assert!(of(&["s"]).is_err(), "an ambiguous prefix is rejected");
        assert!(
            of(&["wathces"])
                .unwrap_err()
                .cause
                .contains("did you mean watches")
        );
    }
}
