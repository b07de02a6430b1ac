//! One run of a scenario with one seed, and the place at which it runs.

pub(crate) mod full_disks;
