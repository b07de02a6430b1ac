//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_config {
    pub use crate::config::AuthToLocalRules as LocalNames;
    pub use crate::config::ConfigLine as Line;
    pub use crate::config::ContainerEnvConfig as ContainerImage;
    pub use crate::config::EnvLookup as Variables;
    pub use crate::config::FeatureConfig as Modes;
    pub use crate::config::JaasRole as Role;
    pub use crate::config::LineStatus as Effect;
    pub use crate::config::ParsedConfig as Reading;
    pub use crate::config::SourceLocation as Place;
    pub use crate::config::ThrottleConfig as LoadConfig;
    pub use crate::config::TlsConfig as Tls;
    pub use crate::config::TlsSettings as TlsSide;
    pub use crate::config::bracket_host as delimited;
    pub use crate::config::rewrite_static_config as static_text;
}
