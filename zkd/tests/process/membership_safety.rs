//! Member lists from peers, stale servers and restores over HTTP, on real ensembles.
