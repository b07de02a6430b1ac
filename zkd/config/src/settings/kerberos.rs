//! Kerberos settings from outside the JAAS file, and validation of Kerberos JAAS sections.
//!
//! An unusable section is reported with what it lacks.

use std::path::PathBuf;

use super::SettingSource::{LenientProperty, StrictProperty, UnprefixedProperty};
use super::auth::JaasRole;
use super::{EXPECTED_BOOLEAN, Setting, java_bool, path, text};
use crate::{AuthToLocalRules, KerberosLogin, KerberosSource};

/// Settings for mapping Kerberos principals to ACL ids, and for locating the KDC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosSettings {
    /// Maps `name/host@REALM` to `name@REALM` in ACLs (`kerberos.removeHostFromPrincipal`).
    pub drops_host: bool,
    /// Maps `name@REALM` to `name` in ACLs (`kerberos.removeRealmFromPrincipal`).
    pub drops_realm: bool,
    /// Rules that map a principal to a short name (`security.auth_to_local`).
    pub auth_to_local: String,
    /// Realm of the other servers, if it differs from this server's (`server.realm`).
    pub server_realm: Option<String>,
    /// The `krb5.conf` to use instead of the system's (`java.security.krb5.conf`).
    pub file: Option<PathBuf>,
    /// The default realm, which overrides `krb5.conf` (`java.security.krb5.realm`).
    pub default_realm: Option<String>,
    /// The hosts of that realm's KDCs, separated by `:` (`java.security.krb5.kdc`).
    pub kdcs: Option<String>,
    /// Uses the canonical names of hosts in principals (`kerberos.canonicalizeHostNames`).
    pub canonicalizes_hosts: bool,
}

impl Default for KerberosSettings {
    fn default() -> Self {
        Self {
            drops_host: false,
            drops_realm: false,
            auth_to_local: "DEFAULT".to_owned(),
            server_realm: None,
            file: None,
            default_realm: None,
            kdcs: None,
            canonicalizes_hosts: false,
        }
    }
}

/// Returns the reason why a Kerberos JAAS section cannot be used for `role`, if there is one.
pub(super) fn login_problem(login: &KerberosLogin, role: JaasRole) -> Option<String> {
    let what = match (&login.source, role) {
        (KerberosSource::Nowhere, _) | (KerberosSource::TicketCache(_), JaasRole::Accepts) => {
            "has no keytab: expected useKeyTab=true and keyTab=\"/path\""
        }
        (KerberosSource::KeyTab(_), _) if login.principal.is_none() => {
            "has no principal: expected principal=\"name/host@REALM\""
        }
        _ => return None,
    };
    Some(what.to_owned())
}

fn rules(value: &str) -> Option<String> {
    AuthToLocalRules::parse(value)?;
    text(value)
}

/// The Kerberos settings.
pub(super) const TABLE: &[Setting] = &[
    setting!(
        "kerberos.removeHostFromPrincipal",
        LenientProperty,
        auth.kerberos.drops_host,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "kerberos.removeRealmFromPrincipal",
        LenientProperty,
        auth.kerberos.drops_realm,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "security.auth_to_local",
        StrictProperty,
        auth.kerberos.auth_to_local,
        "DEFAULT, or rules such as RULE:[2:$1](zk.*)s/^zk//",
        rules
    ),
    Setting {
        key: "server.realm",
        source: super::SettingSource::ZooCfgOnly,
        expected_value_text: "the realm of the other servers",
        parse_and_store: |config, value| {
            config.auth.kerberos.server_realm = text(value);
            Some(())
        },
        format_value: |config| config.auth.kerberos.server_realm.clone(),
    },
    setting!(
        "kerberos.canonicalizeHostNames",
        LenientProperty,
        auth.kerberos.canonicalizes_hosts,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    Setting {
        key: "java.security.krb5.realm",
        source: UnprefixedProperty,
        expected_value_text: "a Kerberos realm",
        parse_and_store: |config, value| {
            config.auth.kerberos.default_realm = Some(text(value)?);
            Some(())
        },
        format_value: |config| config.auth.kerberos.default_realm.clone(),
    },
    Setting {
        key: "java.security.krb5.kdc",
        source: UnprefixedProperty,
        expected_value_text: "host names, separated by colons",
        parse_and_store: |config, value| {
            config.auth.kerberos.kdcs = Some(text(value)?);
            Some(())
        },
        format_value: |config| config.auth.kerberos.kdcs.clone(),
    },
    Setting {
        key: "java.security.krb5.conf",
        source: UnprefixedProperty,
        expected_value_text: "the path of a krb5.conf",
        parse_and_store: |config, value| {
            config.auth.kerberos.file = Some(path(value)?);
            Some(())
        },
        format_value: |config| Some(config.auth.kerberos.file.as_ref()?.display().to_string()),
    },
];

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn reports_incomplete_kerberos_section() {
        let provider = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
        let module = "com.sun.security.auth.module.Krb5LoginModule required";
        for (options, expected) in [
            (
                "useKeyTab=true keyTab=\"/k\" principal=\"zookeeper/a\"",
                None,
            ),
            ("useKeyTab=true", Some("expected principal=")),
            ("principal=\"zookeeper/a\"", Some("expected useKeyTab=true")),
            ("useTicketCache=true", Some("expected useKeyTab=true")),
        ] {
            let text = format!("dataDir=/d\nauthProvider.1={provider}\n");
            let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
            let jaas = format!("Server {{ {module} {options}; }};");
            let (_, warnings) = config.with_jaas(&jaas, "jaas.conf").unwrap();
            let found: String = warnings.iter().map(ToString::to_string).collect();
            assert!(found.contains(expected.unwrap_or_default()), "{found}");
            assert_eq!(found.is_empty(), expected.is_none(), "{found}");
        }
    }
}
