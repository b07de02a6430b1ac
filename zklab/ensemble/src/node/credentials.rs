//! Derives from the servers' settings how the lab's own clients authenticate.
//!
//! They log in as the lab's super user, and with each identity of `--auth`. If a server requires
//! SASL, they also log in as a user of that server's own JAAS file, unless `--jaas` names a user.

use std::collections::BTreeMap;
use std::path::Path;

use zkd_config::Jaas;
use zklab_base::error::{ErrorContext, LabError};
use zklab_net::probe::login::Credentials;
use zklab_net::probe::session::SessionError;

use super::Settings;

/// The system property that names a JAAS file.
const JAAS_PROPERTY: &str = "java.security.auth.login.config";

/// `user:password` of the super user of a lab without imported data.
pub(crate) const PUBLIC_SUPER_USER: &str = "zklab:zklab";

/// Returns `user:password` of a super user whose password only this lab has.
///
/// # Errors
/// Fails if the host has no random numbers.
pub(crate) fn draw_super_user() -> Result<String, LabError> {
    let mut bytes = [0; 16];
    openssl::rand::rand_bytes(&mut bytes).doing(|| "cannot generate a password".to_owned())?;
    Ok(format!("zklab:{:032x}", u128::from_be_bytes(bytes)))
}

/// Returns the credentials for a lab whose nodes have these settings.
///
/// # Errors
/// Fails if the value of `--auth` or the file of `--jaas` is invalid.
pub(crate) fn for_nodes(nodes: &[Settings], super_user: &str) -> Result<Credentials, LabError> {
    let Some(first) = nodes.first() else {
        return Ok(Credentials::default());
    };
    let properties = Vec::from_iter(nodes.iter().map(Settings::system_properties));

    // A server without the digest scheme closes the connection of a client that uses it.
    let mut identities = Vec::new();
    let lacks_digest = |properties| is(properties, "DigestAuthenticationProvider.enabled", "false");
    if !properties.iter().any(lacks_digest) {
        identities.push(("digest".to_owned(), super_user.to_owned()));
    }
    let given = first
        .auth
        .iter()
        .map(|text| parse_identity(text).map_err(LabError::usage));
    let given: Vec<_> = given.collect::<Result<_, _>>()?;
    identities.extend(given.clone());

    let sasl = match &first.jaas {
        Some(file) => Some(client_user(file)?),
        None => properties.iter().find_map(required_server_user),
    };

    // ACLs apply to the shell, unless only the super user can get in.
    let needs_super_user = given.is_empty() && sasl.is_none() && properties.iter().any(is_required);
    let shell_identities = if needs_super_user {
        identities.clone()
    } else {
        given
    };
    Ok(Credentials {
        sasl,
        identities,
        shell_identities,
    })
}

/// Parses `SCHEME:CREDENTIALS`.
///
/// # Errors
/// Fails if the text has another form. The error omits the text, which may be a password.
pub fn parse_identity(text: &str) -> Result<(String, String), String> {
    let (scheme, credentials) = text
        .split_once(':')
        .filter(|(scheme, _)| !scheme.is_empty())
        .ok_or("invalid --auth: expected SCHEME:CREDENTIALS, such as digest:USER:PASSWORD")?;
    Ok((scheme.to_owned(), credentials.to_owned()))
}

/// Returns the error for a lab whose servers have rejected one of its own writes with `refusal`.
pub(crate) fn lockout_error(refusal: &SessionError) -> LabError {
    LabError::usage(format!(
        "the lab's own clients may not write ({refusal}), so they cannot measure anything; start \
         the lab with a user who may: --auth digest:USER:PASSWORD, or --jaas FILE for SASL"
    ))
}

/// Returns true if a server with these system properties rejects all requests of anonymous clients.
pub(super) fn is_required(properties: &BTreeMap<String, String>) -> bool {
    is(properties, "sessionRequireClientSASLAuth", "true")
        || is(properties, "enforce.auth.enabled", "true")
}

/// Returns true if the property `zookeeper.KEY` has this value.
fn is(properties: &BTreeMap<String, String>, key: &str, value: &str) -> bool {
    let found = properties.get(&format!("zookeeper.{key}"));
    found.is_some_and(|found| found.eq_ignore_ascii_case(value))
}

/// Returns the user of the section `Client` of a JAAS file.
fn client_user(file: &Path) -> Result<(String, String), LabError> {
    let name = file.display().to_string();
    let text = std::fs::read_to_string(file).doing(|| format!("--jaas: cannot read {name}"))?;
    let jaas = Jaas::parse(&text, &name).map_err(|error| LabError::usage(error.to_string()))?;

    let (user, password) = jaas.username_and_password("Client").ok_or_else(|| {
        LabError::usage(format!(
            "{name}: expected a section Client with a username and a password; zklab supports \
             only DIGEST-MD5, not Kerberos"
        ))
    })?;
    Ok((user, password.0))
}

/// Returns a user of the server's JAAS file, if the server requires SASL. The server itself reports
/// a file that is invalid.
fn required_server_user(properties: &BTreeMap<String, String>) -> Option<(String, String)> {
    let schemes = properties.get("zookeeper.enforce.auth.schemes");
    let enforces_sasl = is(properties, "enforce.auth.enabled", "true")
        && schemes.is_some_and(|schemes| schemes.contains("sasl"));
    if !enforces_sasl && !is(properties, "sessionRequireClientSASLAuth", "true") {
        return None;
    }

    let file = properties.get(JAAS_PROPERTY)?;
    let text = std::fs::read_to_string(file).ok()?;
    let section = properties.get("zookeeper.sasl.serverconfig");
    let section = section.map_or("Server", String::as_str);
    let jaas = Jaas::parse_expanded(&text, file, properties, &[section]).ok()?;

    let (user, password) = jaas.users(section).pop_first()?;
    Some((user, password.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::settings::parse_setting;

    #[test]
    fn sasl_is_used_if_any_node_requires_it_wherever_its_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("jaas.conf");
        let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
        std::fs::write(
            &file,
            format!("Server {{ {module} user_app=\"pw\"; }};\r\n"),
        )
        .unwrap();
        let jaas = format!("{JAAS_PROPERTY}={}", file.display());

        for (entries, is_required) in [
            ("", false),
            ("sessionRequireClientSASLAuth=false", false),
            ("sessionRequireClientSASLAuth=true", true),
            ("enforce.auth.schemes=sasl", false),
            (
                "enforce.auth.enabled=true enforce.auth.schemes=digest",
                false,
            ),
            (
                "enforce.auth.enabled=true enforce.auth.schemes=x509,sasl",
                true,
            ),
        ] {
            let entries = Vec::from_iter(entries.split_whitespace());
            let in_file = Settings {
                config: (entries.iter().chain([&&*jaas]))
                    .map(|entry| parse_setting(entry).unwrap())
                    .collect(),
                ..Settings::default()
            };
            let flags = entries.iter().map(|entry| format!("-Dzookeeper.{entry}"));
            let in_flags = Settings {
                jvm: flags.chain([format!("-D{jaas}")]).collect(),
                ..Settings::default()
            };

            for settings in [in_file, in_flags] {
                let credentials =
                    for_nodes(&[Settings::default(), settings], PUBLIC_SUPER_USER).unwrap();
                let expected = is_required.then(|| ("app".to_owned(), "pw".to_owned()));
                assert_eq!(credentials.sasl, expected, "{entries:?}");
            }
        }
    }
}
