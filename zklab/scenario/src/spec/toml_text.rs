//! Renders values as TOML, for the scenarios that the lab writes.

/// Returns the text as a quoted TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Renders texts as a list, unless there are none.
pub(super) fn render_list(texts: &[String]) -> Option<String> {
    let items = Vec::from_iter(texts.iter().map(|text| quoted(text)));
    (!items.is_empty()).then(|| format!("[{}]", items.join(", ")))
}

/// Renders pairs as a table, unless there are none. A table is read in the order of its keys, so
/// pairs in another order become a list.
pub(super) fn render_pairs(pairs: &[(String, String)]) -> Option<String> {
    if pairs.is_empty() || !pairs.is_sorted_by(|pair, next| pair.0 < next.0) {
        let texts = pairs.iter().map(|(key, value)| format!("{key}={value}"));
        return render_list(&Vec::from_iter(texts));
    }

    let render = |(key, value): &(String, String)| format!("{} = {}", quoted(key), quoted(value));
    let entries = Vec::from_iter(pairs.iter().map(render));
    Some(format!("{{ {} }}", entries.join(", ")))
}
