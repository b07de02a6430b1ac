//! Expands the `matrix` table of a scenario into variants.
//!
//! A matrix has dimensions, and each dimension has named values. A variant takes one value of every
//! dimension. A table is merged into the scenario, and a string replaces `{DIMENSION}` in all of
//! the scenario's strings. Expansion works on the syntax tree, so errors keep their line numbers.

use zklab_base::error::LabError;

use super::ast::{AstNode, Table, ValueKind};
use super::reader::SourceFile;

/// Selection of all variants.
pub(super) const ALL: &str = "all";
/// Maximum number of variants in one selection.
const VARIANTS_MAX: usize = 10_000;

/// One value of a dimension.
#[derive(Clone, Copy)]
struct MatrixValue<'a> {
    dimension: &'a str,
    name: &'a str,
    node: &'a AstNode,
}

/// Splits `SCENARIO@VARIANTS` into its two parts, if the text has that form.
pub fn split_selection(text: &str) -> Option<(&str, &str)> {
    let parts = text.rsplit_once('@');
    parts.filter(|(_, selection)| selection.split(',').all(is_name))
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Returns the number of a scenario's variants, or `None` if it has no matrix.
pub(super) fn count_variants(source: &SourceFile) -> Result<Option<usize>, LabError> {
    let base = source.parse()?;
    let dimensions = parse_dimensions(source, &base)?;
    Ok(dimensions
        .iter()
        .map(Vec::len)
        .reduce(usize::saturating_mul))
}

/// Returns the scenario with the first value of every dimension, if it has a matrix.
pub(super) fn first_variant(source: &SourceFile) -> Result<Table, LabError> {
    let base = source.parse()?;
    let dimensions = parse_dimensions(source, &base)?;
    let first: Vec<_> = dimensions.iter().map(|values| values[0]).collect();
    Ok(apply(&base, &first))
}

/// Returns the label and the scenario of each variant in `selection`, a comma-separated list of
/// values. A dimension of which it names no value takes all its values.
pub(super) fn select_variants(
    source: &SourceFile,
    selection: &str,
) -> Result<Vec<(String, Table)>, LabError> {
    let base = source.parse()?;
    let dimensions = parse_dimensions(source, &base)?;
    let Some((offset, _)) = base.get("matrix") else {
        let cause = format!("{} has no matrix", source.name);
        return Err(LabError::usage(cause).hint(format!("omit @{selection}")));
    };
    let line = source.line_of_offset(*offset);

    let known = dimensions.iter().flatten().map(|value| value.name);
    let known: Vec<&str> = known.chain([ALL]).collect();
    let names: Vec<&str> = selection.split(',').collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(source.unknown(line, "matrix value", unknown, &known));
    }

    let mut variants = vec![Vec::new()];
    for mut values in dimensions {
        if values.iter().any(|value| names.contains(&value.name)) {
            values.retain(|value| names.contains(&value.name));
        }
        if variants.len() * values.len() > VARIANTS_MAX {
            let cause = format!("@{selection} selects more than {VARIANTS_MAX} variants");
            return Err(source.error_at_line(line, cause));
        }

        let earlier = std::mem::take(&mut variants);
        for chosen in &earlier {
            variants.extend(values.iter().map(|value| [chosen, &[*value][..]].concat()));
        }
    }

    let expand = |values: &Vec<MatrixValue<'_>>| {
        let names: Vec<&str> = values.iter().map(|value| value.name).collect();
        (names.join(","), apply(&base, values))
    };
    Ok(variants.iter().map(expand).collect())
}

/// Returns the values of each dimension, both in the order of the file.
fn parse_dimensions<'a>(
    source: &SourceFile,
    base: &'a Table,
) -> Result<Vec<Vec<MatrixValue<'a>>>, LabError> {
    let Some((_, matrix)) = base.get("matrix") else {
        return Ok(Vec::new());
    };

    let mut dimensions = Vec::new();
    let mut taken = vec![ALL];
    for (dimension, values) in entries(source, "matrix", matrix)? {
        let mut parsed = Vec::new();
        for (name, node) in entries(source, dimension, values)? {
            let problem = match node.kind {
                _ if !is_name(name) => "may contain only letters, digits, - and _ in its name",
                _ if taken.contains(&name) => {
                    "needs a name other than `all` and those of the other values"
                }
                ValueKind::Text(_) | ValueKind::Table(_) => {
                    taken.push(name);
                    parsed.push(MatrixValue {
                        dimension,
                        name,
                        node,
                    });
                    continue;
                }
                _ => "must be a string or a table",
            };
            return Err(source.error(&node.span, format!("matrix value {name:?} {problem}")));
        }
        dimensions.push(parsed);
    }
    Ok(dimensions)
}

/// Returns the entries of a non-empty table, in the order of the file.
fn entries<'a>(
    source: &SourceFile,
    key: &str,
    node: &'a AstNode,
) -> Result<Vec<(&'a str, &'a AstNode)>, LabError> {
    let mut entries: Vec<_> = match &node.kind {
        ValueKind::Table(table) if !table.is_empty() => table.iter().collect(),
        _ => return Err(source.error(&node.span, format!("{key} must be a non-empty table"))),
    };
    entries.sort_by_key(|(_, (offset, _))| *offset);
    Ok(entries
        .into_iter()
        .map(|(key, (_, node))| (key.as_str(), node))
        .collect())
}

/// Returns the scenario with these values applied.
fn apply(base: &Table, values: &[MatrixValue<'_>]) -> Table {
    let mut table = base.clone();
    table.remove("matrix");
    for value in values {
        if let ValueKind::Table(part) = &value.node.kind {
            merge(&mut table, part);
        }
    }
    for value in values {
        if let ValueKind::Text(text) = &value.node.kind {
            let placeholder = format!("{{{}}}", value.dimension);
            for (_, node) in table.values_mut() {
                substitute(node, &placeholder, text);
            }
        }
    }
    table
}

/// Merges nested tables, appends steps, and replaces all other values.
fn merge(table: &mut Table, part: &Table) {
    for (key, entry) in part {
        let old = table.get_mut(key).map(|(_, node)| &mut node.kind);
        match (old, &entry.1.kind) {
            (Some(ValueKind::Table(old)), ValueKind::Table(new)) => merge(old, new),
            (Some(ValueKind::List(old)), ValueKind::List(new)) if key == "step" => {
                old.extend_from_slice(new);
            }
            _ => drop(table.insert(key.clone(), entry.clone())),
        }
    }
}

fn substitute(node: &mut AstNode, placeholder: &str, replacement: &str) {
    let descend = |child: &mut AstNode| substitute(child, placeholder, replacement);
    match &mut node.kind {
        ValueKind::Text(text) => *text = text.replace(placeholder, replacement),
        ValueKind::List(items) => items.iter_mut().for_each(descend),
        ValueKind::Table(table) => table.values_mut().map(|(_, child)| child).for_each(descend),
        ValueKind::Number(_) | ValueKind::Bool(_) | ValueKind::Other => {}
    }
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use crate::spec::builtin::SHIPPED;
    use crate::{Plan, Scenario};

    const TEXT: &str = r#"name = "x"
lab = { nodes = 3 }
step = [{ do = "pause {target}" }]
[matrix]
target = { second = "n2", first = "n1" }
then.stay = {}
then.kill = { lab = { observers = 1 }, step = [{ do = "kill {target}" }] }
"#;

    fn select(text: &str, selection: &str) -> Result<Vec<Scenario>, String> {
        Scenario::parse_variants("x.toml", text.as_bytes(), selection, &|_| ())
            .map_err(|error| error.cause)
    }

    #[test]
    fn selection_restricts_only_the_dimensions_that_it_names() {
        let stems = |selection| -> Vec<String> {
            let variants = select(TEXT, selection).unwrap().into_iter();
            variants.map(|variant| variant.stem).collect()
        };
        assert_eq!(stems("kill"), ["x@second,kill", "x@first,kill"]);
        assert_eq!(stems("stay,first"), ["x@first,stay"]);
        assert_eq!(stems("all").len(), 4);
        let first = Scenario::parse("x.toml", TEXT).unwrap();
        assert_eq!(
            (first.steps.len(), &*first.steps[0].do_[0].to_string()),
            (1, "pause n2")
        );
    }

    #[test]
    fn tables_are_merged_and_strings_are_substituted() {
        let variant = &select(TEXT, "first,kill").unwrap()[0];
        let plan = Plan::from_scenario(variant, HexSeed(1)).unwrap();
        let steps: Vec<String> = plan
            .steps
            .iter()
            .map(|step| step.written.to_string())
            .collect();
        assert_eq!(steps, ["pause n1", "kill n1"]);
        assert_eq!((plan.lab.nodes, plan.lab.observers), (3, 1));
    }

    #[test]
    fn errors_name_the_line() {
        for (from, to, selection, expected) in [
            (
                "",
                "",
                "kil",
                "x.toml:4: unknown matrix value \"kil\"; did you mean kill?",
            ),
            ("kill {", "kil {", "all", "x.toml:7: unknown action"),
            (
                "stay",
                "first",
                "all",
                "x.toml:6: matrix value \"first\" needs a name",
            ),
            (
                "= {}",
                "= 1",
                "all",
                "x.toml:6: matrix value \"stay\" must be a string",
            ),
            (
                "then.stay",
                "empty",
                "all",
                "x.toml:6: empty must be a non-empty table",
            ),
        ] {
            let cause = select(&TEXT.replacen(from, to, 1), selection).unwrap_err();
            assert!(cause.starts_with(expected), "{cause}");
        }
        assert_eq!(
            select("name = 'x'", "all").unwrap_err(),
            "x.toml has no matrix"
        );
    }

    #[test]
    fn every_built_in_variant_can_be_replayed_from_its_plan() {
        let matrices = SHIPPED.iter().filter(|one| one.text.contains("[matrix"));
        let variants = matrices.flat_map(|one| select(one.text, "all").unwrap());
        let variants: Vec<_> = variants.collect();
        assert!(variants.len() > 100);
        for variant in variants {
            let plan = Plan::from_scenario(&variant, HexSeed(1)).unwrap();
            let again = Scenario::parse("x.toml", &plan.to_toml()).unwrap();
            let again = Plan::from_scenario(&again, HexSeed(1)).unwrap();
            assert!(plan.canaries.is_some());
            assert_eq!(
                (again.steps, again.canaries, again.lab.setup),
                (plan.steps, plan.canaries, plan.lab.setup)
            );
        }
    }
}
