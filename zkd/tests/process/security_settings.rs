//! Security settings either apply or stop the start.
