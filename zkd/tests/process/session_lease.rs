//! Connections are closed before their sessions can expire.
