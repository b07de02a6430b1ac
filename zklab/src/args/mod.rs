//! Arguments and help texts that several commands share.

pub(crate) mod external;
pub(crate) mod guide;
pub(crate) mod lab_options;
pub(crate) mod value;
