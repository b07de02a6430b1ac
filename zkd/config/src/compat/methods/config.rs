//! Old method and constant names of the types in `config`.

use super::*;

#[doc(hidden)]
impl AuthSettings {
    forward!(auditor => server_audit_user(&self) -> Option<String>);
    forward!(obstacle => section_problem(&self, section: &str, role: JaasRole) -> Option<String>);
}

#[doc(hidden)]
impl AuthToLocalRules {
    pub fn name(
        &self,
        (name, host, realm): (&str, Option<&str>, &str),
        default_realm: &str,
    ) -> Option<String> {
        self.short_name((name, host, realm), default_realm)
    }
}

#[doc(hidden)]
impl Config {
    forward!(quorum_auth_obstacle => quorum_auth_problem(&self) -> Option<String>);
    forward!(listing => annotated_effective_text(
        &self, lines: &[crate::config::ConfigLine]
    ) -> String);
    forward!(read => parse_with_extra(
        text: &str, file: &str, extra: Vec<crate::config::Property>
    ) -> Result<crate::config::ParsedConfig, ConfigError>);
}

#[doc(hidden)]
impl ConfigError {
    forward!(whole_file => without_line_number(file: &str, what: String) -> Self);
}

#[doc(hidden)]
impl ContainerEnvConfig {
    forward!(of => from_env(variables: EnvLookup<'_>) -> Result<Option<Self>, ConfigError>);
}

#[doc(hidden)]
impl Scheme {
    forward!(of => from_name(name: &str) -> Option<Self>);
}

#[doc(hidden)]
impl SourceLocation {
    forward!(whole => without_line(name: &str) -> Self);
}

#[doc(hidden)]
impl TlsSettings {
    forward!(versions => enabled_tls_versions(&self) -> Vec<&'static str>);
}

#[doc(hidden)]
impl crate::config::Jaas {
    forward!(account => username_and_password(
        &self, section: &str
    ) -> Option<(String, crate::config::Secret)>);
}

#[doc(hidden)]
impl crate::config::Membership {
    forward!(with_addresses_of => fill_wildcard_addresses_from(self, other: &Self) -> Self);
}

#[doc(hidden)]
impl crate::config::ServerSpec {
    forward!(address => first_address(&self) -> &crate::config::ServerAddress);
}

#[doc(hidden)]
impl crate::config::TlsConfig {
    forward!(admin => admin_port_settings(
        &self, admin: &crate::config::AdminConfig
    ) -> Option<TlsSettings>);
}

#[doc(hidden)]
impl Config {
    /// Does what `runtime::latest_list_version` does, which this crate cannot call.
    pub fn latest_list_version(&self) -> i64 {
        let stored = || {
            let text = std::fs::read(self.data_dir.join("zoo.cfg.dynamic.state")).ok()?;
            let state: serde_json::Value = serde_json::from_slice(&text).ok()?;
            crate::config::Membership::parse_text(state["members"].as_str()?).ok()
        };
        (stored().map_or(0, |list| list.version)).max(self.servers.version)
    }
}
