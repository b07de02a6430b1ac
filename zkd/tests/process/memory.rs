//! Memory use while servers synchronize, write snapshots and restore.
