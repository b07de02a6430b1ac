//! Parses, formats and merges the values of lab options.

use std::path::Path;
use std::time::Duration;

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::apps::AppRequest;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::node::settings::parse_setting;
use zklab_ensemble::supervisor::description::{DATA_KINDS, LabSetup};
use zklab_net::links::NetKind;

use super::LabModel;
use crate::spec::reader::{Value, error_at};
use crate::spec::toml_text::quoted;
use crate::spec::{paths, private};

/// Parses a string, or each string of a list that is not empty.
pub(super) fn parse_candidates(
    value: &Value<'_>,
    parse: fn(&Value<'_>) -> Result<String, LabError>,
) -> Result<Vec<String>, LabError> {
    value.texts()?;
    value.items().iter().map(parse).collect()
}

/// Parses each entry of a nested table in its command-line form, `KEY=VALUE`.
pub(super) fn parse_pairs<T>(
    table: &Value<'_>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, LabError> {
    let entries = table.key_value_entries()?;
    let parse = |(value, text): &(Value<'_>, String)| parse(text).map_err(|why| value.error(why));
    entries.iter().map(parse).collect()
}

/// Parses `set`, in which a list offers the seed several values for its key.
pub(super) fn parse_settings(value: &Value<'_>, lab: &mut LabModel) -> Result<(), LabError> {
    lab.setup.settings.config.clear();
    for candidates in value.key_value_choices()? {
        let parse = |(value, text): &(Value<'_>, String)| {
            parse_setting(text).map_err(|why| value.error(why))
        };
        let mut settings = candidates
            .iter()
            .map(parse)
            .collect::<Result<Vec<_>, _>>()?;
        if let [(key, _), _, ..] = &settings[..] {
            let values = settings.iter().map(|(_, value)| value.clone());
            lab.setting_choices.push((key.clone(), values.collect()));
        } else {
            lab.setup.settings.config.append(&mut settings);
        }
    }
    Ok(())
}

pub(super) fn parse_net(value: &Value<'_>) -> Result<NetKind, LabError> {
    let name = value.one_of(&["auto", "tun", "packet", "proxy", "loopback"])?;
    name.parse().map_err(|why: String| value.error(why))
}

/// Parses a data location. A directory needs a slash, so that a misspelled word stays an error.
pub(super) fn parse_data(value: &Value<'_>) -> Result<String, LabError> {
    let text = value.text()?;
    if text.contains('/') {
        return Ok(paths::locate(value.file(), &text));
    }
    let hint = "one of auto, tmpfs, disk, or a directory such as ./data";
    value.one_of(&DATA_KINDS).map_err(|error| error.hint(hint))
}

pub(super) fn parse_profile(value: &Value<'_>) -> Result<String, LabError> {
    let profile = paths::locate_profile(value.file(), &value.text()?);
    LinkProfile::open(&profile).map_err(|error| error_at(value, error))?;
    Ok(profile)
}

pub(super) fn parse_path(value: &Value<'_>) -> Result<String, LabError> {
    Ok(paths::locate(value.file(), &value.text()?))
}

pub(super) fn parse_server(value: &Value<'_>) -> Result<String, LabError> {
    Ok(paths::locate_server(value.file(), &value.text()?))
}

/// Parses a node and its server, such as `n3=apache`.
pub(super) fn parse_node_server(text: &str) -> Result<(NodeId, String), String> {
    let (node, server) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} is not of the form n3=SERVER"))?;
    Ok((expand_numbers(node).parse()?, server.to_owned()))
}

pub(super) fn parse_versions(table: &Value<'_>) -> Result<Vec<(NodeId, String)>, LabError> {
    let mut versions = parse_pairs(table, parse_node_server)?;
    for (_, server) in &mut versions {
        *server = paths::locate_server(table.file(), server);
    }
    Ok(versions)
}

/// Parses the applications, and reads the commands that a run keeps in its private directory.
pub(super) fn parse_apps(table: &Value<'_>) -> Result<Vec<AppRequest>, LabError> {
    let mut apps = parse_pairs(table, AppRequest::parse)?;
    for app in &mut apps {
        app.is_private = private::is_reference(&app.command);
        app.command = private::read_command(&app.command, table.file());
    }
    Ok(apps)
}

pub(super) fn parse_port(value: &Value<'_>) -> Result<u16, LabError> {
    let port = u16::try_from(value.amount(Unit::Count)?).ok();
    port.filter(|port| *port > 0)
        .ok_or_else(|| value.error(format!("{} must be between 1 and 65535", value.key())))
}

pub(super) fn format_time(us: u64) -> String {
    quoted(&Unit::Time.render(us))
}

pub(super) fn format_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Renders a switch that is on. A saved scenario omits the others.
pub(super) fn format_switch(is_on: bool) -> Option<String> {
    is_on.then(|| "true".to_owned())
}

/// Returns the name and the server of each node that runs another server.
pub(super) fn version_pairs(setup: &LabSetup) -> Vec<(String, String)> {
    let versions = setup.version_of.iter();
    Vec::from_iter(versions.map(|(node, server)| (node.to_string(), server.clone())))
}

/// Returns the name and the command of each application.
pub(super) fn app_pairs(setup: &LabSetup) -> Vec<(String, String)> {
    let apps = setup.apps.iter();
    Vec::from_iter(apps.map(|app| (app.name.clone(), app.command.clone())))
}

/// Appends `overrides`, and removes the earlier entries with the same names.
pub(super) fn override_entries<T, N: PartialEq>(
    entries: &mut Vec<T>,
    overrides: Vec<T>,
    name: fn(&T) -> &N,
) {
    entries.retain(|entry| overrides.iter().all(|other| name(other) != name(entry)));
    entries.extend(overrides);
}

/// Rounds a duration down to whole milliseconds, and returns that in microseconds.
pub(super) fn whole_ms_in_us(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis() * 1000).unwrap_or(u64::MAX)
}
