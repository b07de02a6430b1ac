//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_config_files {
    pub use crate::config_files::LoadMode as Purpose;
    pub use crate::config_files::env_var as variable;
}

pub(crate) mod in_runtime {
    pub use crate::runtime::LocalTlsClient as Visitor;
    pub use crate::runtime::TlsClient as Caller;
    pub use crate::runtime::tls_problems as judge_files;
}

pub(crate) mod in_status {
    pub use crate::status::PrometheusExporter as Scrapes;
    pub use crate::status::ServerMode as Mode;
    pub use crate::status::ServingStatus as Serving;
    pub use crate::status::SideEffect as Effect;
    pub use crate::status::StatusQuery as Needs;
    pub use crate::status::format_date as date;
    pub use crate::status::is_enabled as is_answered;
    pub use crate::status::respond as answer;
}

pub(crate) mod in_status_admin {
    pub use crate::status::admin::bare_response as plain;
    pub use crate::status::admin::respond as answer;
}
