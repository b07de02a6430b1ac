//! Fetches and formats the members and the advice of a server that does not serve.

use std::time::Duration;

use serde_json::Value;

use crate::command::admin_client::call_local;

/// Returns the response to `outage` of the server that has one of these client ports, if it runs on
/// this host and this user may ask.
pub(super) fn query(addresses: &[(String, u16)], timeout: Duration) -> Option<Value> {
    let response = call_local(addresses, "outage", timeout).ok()?;
    response.get("members").is_some().then_some(response)
}

/// Returns an indented line for each member, each after a line break.
pub(crate) fn format_members(outage: &Value) -> String {
    format_lines(&outage["members"], "\n  ")
}

/// Like [`format_members`], followed by a line for each step of the advice.
pub(crate) fn format_members_and_advice(outage: &Value) -> String {
    format_members(outage) + &format_lines(&outage["advice"], "\n")
}

fn format_lines(lines: &Value, prefix: &str) -> String {
    let lines = lines
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let lines = lines.map(|line| line.replace(char::is_control, ""));
    lines.flat_map(|line| [prefix.to_owned(), line]).collect()
}
