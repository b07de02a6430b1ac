//! Finds the protections that a source of settings requests and a configuration lacks.
//!
//! Invariant: a server does not start without the authentication, the TLS or the ensemble that any
//! source requests.

use super::authentication::{CLIENT_SWITCH, JAAS_KEY, QUORUM_SWITCH};
use super::sources::SourceRole;
use super::{FLAG_VARIABLES, ImageVariables, UNCLEAR_SWITCH_MESSAGE, is_off, is_unclear_switch};
use crate::launch_inputs::option_file_refusal;
use crate::unknown_keys::{self, KeyScope, canonical_name, enables_protection};
use crate::{Config, Problem, Property, Scheme, SourceLocation, parse, settings, unsupported};

/// Bitnami's switches that turn on a protection.
const PROTECTIVE_SWITCHES: [&str; 5] = [
    CLIENT_SWITCH,
    QUORUM_SWITCH,
    "ZOO_FIPS_MODE",
    "ZOO_TLS_CLIENT_ENABLE",
    "ZOO_TLS_QUORUM_ENABLE",
];

/// Keys that limit who can connect, each with the value that sets no limit. Another source may
/// override them, but they must not be lost with a file that the vendor's image would apply.
const RESTRICTIONS: &[(&str, &str)] = &[
    ("admin.enableServer", "true"),
    ("admin.serverAddress", "0.0.0.0"),
    ("clientPortAddress", "0.0.0.0"),
    ("enforce.auth.schemes", ""),
    ("secureClientPortAddress", "0.0.0.0"),
    ("ssl.ciphersuites", ""),
    ("ssl.clientAuth", "none"),
    ("ssl.enabledProtocols", ""),
    ("ssl.hostnameVerification", "false"),
];

/// Returns a problem for each variable that may or may not request a protection.
pub(super) fn unclear_requests(variables: &ImageVariables) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, value) in &variables.0 {
        let name = name.as_str();
        let what = if PROTECTIVE_SWITCHES.contains(&name) && is_unclear_switch(name, value) {
            UNCLEAR_SWITCH_MESSAGE
        } else if FLAG_VARIABLES.contains(&name)
            && let Some(reason) = value.split_whitespace().find_map(option_file_refusal)
        {
            reason
        } else {
            continue;
        };
        problems.push(problem(SourceLocation::without_line(name), what.to_owned()));
    }
    problems
}

/// Returns a problem for each protection that the `settings` of one source request and `config`
/// lacks. `reason` explains why such a setting has no effect.
pub(super) fn missing(
    settings: &[Property],
    role: SourceRole,
    config: &Config,
    reason: &str,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, setting) in settings.iter().enumerate() {
        let is_same_place = |other: &&Property| other.place.name == setting.place.name;
        let mut later = settings[index + 1..].iter().filter(is_same_place);
        // A template's lines may be alternatives, so each of them is a request.
        if role != SourceRole::VendorFile && later.any(|other| other.key == setting.key) {
            continue;
        }
        // The parser reports a flag that Apache ZooKeeper ignores too.
        if role == SourceRole::Applied
            && !matches!(unknown_keys::classify(setting), KeyScope::Key(_))
        {
            continue;
        }

        let earlier = settings[..index].iter().filter(is_same_place);
        let is_second_member =
            is_member(setting) && earlier.filter(|line| is_member(line)).count() == 1;
        let lacking = if is_second_member && role != SourceRole::Applied && !config.is_distributed()
        {
            Some("the other members".to_owned())
        } else {
            lacking_protection(setting, role, config)
        };
        if let Some(protection) = lacking {
            let what = format!(
                "the server would run without {protection}, which is requested here; {reason}"
            );
            problems.push(problem(setting.place.clone(), what));
        }
    }
    problems
}

/// Returns true for a member that a `zoo.cfg` must not replace. The official image and Bitnami's
/// ignore their members beside that file too.
fn is_member(setting: &Property) -> bool {
    let id = setting.key.strip_prefix("server.");
    id.is_some_and(|id| id.parse::<u64>().is_ok()) && !setting.place.name.starts_with("ZOO_")
}

/// Describes the protection that `setting` requests, if `config` lacks it.
fn lacking_protection(setting: &Property, role: SourceRole, config: &Config) -> Option<String> {
    let key = canonical_name(&setting.key);
    let value = setting.value.as_str();
    if value.is_empty() {
        return None;
    }

    if key == JAAS_KEY && config.auth.jaas_file.is_none() {
        return Some(format!("authentication ({JAAS_KEY}=FILE)"));
    }
    if key == "secureClientPort" && !is_off(value) && config.tls.client_port.is_none() {
        return Some(format!("TLS ({key})"));
    }
    if key.starts_with("authProvider.")
        && Scheme::from_class(value).is_some_and(|scheme| !config.auth.schemes().has(scheme))
    {
        return Some(format!("{key}={value}"));
    }

    // The parser has not validated an unapplied value, so only a clear one declines a protection.
    let may_be_true =
        value.eq_ignore_ascii_case("true") || role != SourceRole::Applied && !is_off(value);
    let may_be_false = !value.eq_ignore_ascii_case("true");
    for (state, is_requested) in [("true", may_be_true), ("false", may_be_false)] {
        if is_requested && enables_protection(key, state) && !has_value(config, key, state) {
            return Some(format!("{key}={state}"));
        }
    }

    if role != SourceRole::VendorFile {
        return None;
    }
    let general_key = key.replacen("ssl.quorum.", "ssl.", 1);
    let is_restriction = RESTRICTIONS
        .iter()
        .any(|(name, open)| *name == general_key && !value.eq_ignore_ascii_case(open));
    let is_unsupported = unsupported::startup_rejection_reason(setting, config).is_some();
    (is_unsupported || is_restriction && !has_value(config, key, value))
        .then(|| format!("this value of {key}"))
}

/// Returns true if setting `key` to `value` would not change `config`.
fn has_value(config: &Config, key: &str, value: &str) -> bool {
    let Some(setting) = settings::find(key) else {
        return true;
    };
    let mut changed = config.clone();
    parse::store(&mut changed, key, value)
        && (setting.format_value)(&changed) == (setting.format_value)(config)
}

fn problem(place: SourceLocation, what: String) -> Problem {
    Problem {
        place,
        key: None,
        value: None,
        what,
    }
}
