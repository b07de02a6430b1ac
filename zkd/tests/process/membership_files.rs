//! Which file holds the member list, and restores from files.
