//! Old names of released public methods and constants. Each forwards to the current name.

mod config;

use zkd_proto::forward;

use crate::config::{
    AuthSettings, AuthToLocalRules, Config, ConfigError, ContainerEnvConfig, EnvLookup, JaasRole,
    Scheme, SourceLocation, TlsSettings,
};
