//! SASL authentication between servers, on the quorum and election ports (`quorum.auth.*`).
//!
//! Invariant: a server does not start if it cannot authenticate, or verify its peers, as
//! configured.

use super::SettingSource::ZooCfgOnly;
use super::auth::JaasRole;
use super::{EXPECTED_BOOLEAN, Setting, boolean, text};
use crate::Config;

/// Description of the valid values for keys that name a JAAS section.
const EXPECTED_SECTION: &str = "the name of a section of the JAAS file";

const ENABLE_KEY: &str = "quorum.auth.enableSasl";
const LEARNER_KEY: &str = "quorum.auth.learnerRequireSasl";
const SERVER_KEY: &str = "quorum.auth.serverRequireSasl";

/// Settings for SASL between servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumAuth {
    /// Accepts SASL authentication from connecting servers (`quorum.auth.enableSasl`).
    pub enabled: bool,
    /// Authenticates this server on its outgoing connections (`quorum.auth.learnerRequireSasl`).
    pub logs_in: bool,
    /// Requires connecting servers to authenticate (`quorum.auth.serverRequireSasl`).
    pub required: bool,
    /// JAAS section with this server's credentials (`quorum.auth.learner.saslLoginContext`).
    pub learner_section: String,
    /// JAAS section for verifying other servers (`quorum.auth.server.saslLoginContext`).
    pub server_section: String,
    /// Kerberos principal of the other servers, in which `_HOST` stands for their host
    /// (`quorum.auth.kerberos.servicePrincipal`).
    pub service_principal: String,
}

impl Default for QuorumAuth {
    fn default() -> Self {
        Self {
            enabled: false,
            logs_in: false,
            required: false,
            learner_section: "QuorumLearner".to_owned(),
            server_section: "QuorumServer".to_owned(),
            service_principal: "zkquorum/localhost".to_owned(),
        }
    }
}

/// Returns the settings whose prerequisite is not enabled. Apache ZooKeeper also rejects these
/// combinations.
pub(crate) fn validate(config: &Config) -> Vec<(&'static str, String)> {
    let auth = &config.quorum_auth;
    let lacking = [
        (LEARNER_KEY, auth.logs_in && !auth.enabled, ENABLE_KEY),
        (SERVER_KEY, auth.required && !auth.enabled, ENABLE_KEY),
        (
            SERVER_KEY,
            auth.required && auth.enabled && !auth.logs_in,
            LEARNER_KEY,
        ),
    ];
    let lacking = lacking.into_iter().filter(|(_, lacks, _)| *lacks);
    lacking
        .map(|(key, _, other)| (key, format!("requires {other}=true")))
        .collect()
}

/// Returns the reason why the servers cannot authenticate to each other as configured, if there is
/// one.
pub(crate) fn jaas_problem(config: &Config) -> Option<String> {
    let QuorumAuth {
        learner_section,
        server_section,
        ..
    } = &config.quorum_auth;
    let auth = &config.auth;
    if !config.quorum_auth.enabled || !config.is_distributed() {
        return None;
    }

    let what = if auth.jaas_file.is_none() && auth.jaas.sections.is_empty() {
        format!(
            "java.security.auth.login.config is missing: expected the path of a JAAS file with the sections {learner_section} \
             and {server_section}"
        )
    } else if let Some(what) = auth.section_problem(learner_section, JaasRole::LogsIn) {
        what
    } else if let Some(what) = auth.section_problem(server_section, JaasRole::Accepts) {
        what
    } else if auth.jaas.kerberos(learner_section).is_none()
        && auth.jaas.username_and_password(learner_section).is_none()
    {
        format!(
            "section {learner_section} of {} has no credentials for this server: expected \
             username=\"…\" and password=\"…\"",
            auth.jaas.file
        )
    } else if auth.jaas.kerberos(server_section).is_none()
        && auth.jaas.users(server_section).is_empty()
    {
        format!(
            "section {server_section} of {} defines no users: expected user_NAME=\"password\" for \
             each server",
            auth.jaas.file
        )
    } else {
        return None;
    };
    Some(format!(
        "{ENABLE_KEY}=true is set, but the servers cannot authenticate to each other: {what}"
    ))
}

/// The quorum authentication settings.
pub(super) const TABLE: &[Setting] = &[
    setting!(
        "quorum.auth.enableSasl",
        ZooCfgOnly,
        quorum_auth.enabled,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "quorum.auth.learnerRequireSasl",
        ZooCfgOnly,
        quorum_auth.logs_in,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "quorum.auth.serverRequireSasl",
        ZooCfgOnly,
        quorum_auth.required,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "quorum.auth.learner.saslLoginContext",
        ZooCfgOnly,
        quorum_auth.learner_section,
        EXPECTED_SECTION,
        text
    ),
    setting!(
        "quorum.auth.server.saslLoginContext",
        ZooCfgOnly,
        quorum_auth.server_section,
        EXPECTED_SECTION,
        text
    ),
    setting!(
        "quorum.auth.kerberos.servicePrincipal",
        ZooCfgOnly,
        quorum_auth.service_principal,
        "name/host, or name/_HOST for the host of each server",
        text
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    const ENSEMBLE: &str = "dataDir=/d\nclientPort=1\ninitLimit=5\nsyncLimit=5\nfips-mode=false\n\
                            java.security.auth.login.config=jaas.conf\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";

    #[test]
    fn each_setting_requires_its_prerequisite() {
        for (keys, lacks) in [
            (&[SERVER_KEY, LEARNER_KEY, ENABLE_KEY][..], None),
            (&[LEARNER_KEY, ENABLE_KEY], None),
            (&[LEARNER_KEY], Some(ENABLE_KEY)),
            (&[SERVER_KEY, ENABLE_KEY], Some(LEARNER_KEY)),
        ] {
            let lines: String = keys.iter().map(|key| format!("{key}=true\n")).collect();
            let read = Config::parse(&format!("{ENSEMBLE}{lines}"), "zoo.cfg");
            let found = read.err().map(|error| error.to_string());
            assert_eq!(found.is_some(), lacks.is_some(), "{keys:?}: {found:?}");
            if let (Some(found), Some(lacks)) = (found, lacks) {
                let expected = format!("requires {lacks}=true");
                assert!(
                    found.contains(keys[0]) && found.contains(&expected),
                    "{found}"
                );
            }
        }
    }

    #[test]
    fn unusable_jaas_file_prevents_startup() {
        const MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule required";
        let learner = format!("QuorumLearner {{ {MODULE} username=\"a\" password=\"secret\"; }};");
        let server = format!("QuorumServer {{ {MODULE} user_a=\"secret\"; }};");
        for (jaas, expected) in [
            (format!("{learner}{server}"), None),
            (learner.clone(), Some("has no section QuorumServer")),
            (server.clone(), Some("has no section QuorumLearner")),
            (
                format!("{server}QuorumLearner {{ {MODULE} username=\"a\"; }};"),
                Some("expected username="),
            ),
            (
                format!("{learner}QuorumServer {{ {MODULE}; }};"),
                Some("expected user_NAME="),
            ),
            (
                format!("{server}QuorumLearner {{ com.example.Other required; }};"),
                Some("which zkd does not support"),
            ),
        ] {
            let text = format!("{ENSEMBLE}{ENABLE_KEY}=true\n");
            let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
            let found = config.with_jaas(&jaas, "jaas.conf").err();
            let found = found.map(|error| error.to_string());
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            let found = found.unwrap_or_default();
            assert!(found.contains(expected.unwrap_or_default()), "{found}");
            assert!(!found.contains("secret"), "{found}");
        }
    }
}
