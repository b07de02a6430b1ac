//! Tests of the commands against labs of real processes.

#[path = "../background_load/mod.rs"]
mod background_load;
#[path = "../fixture/mod.rs"]
mod fixture;
#[path = "../verdict/mod.rs"]
mod verdict;

mod application_faults;
mod bench;
mod client_waits;
mod customization;
mod disk_and_clock_faults;
mod identity;
mod imported_config;
mod kubernetes_target;
mod lifecycle;
mod load;
mod load_servers;
mod members;
mod node_settings;
mod owners;
mod power;
mod relay;
mod scripts;
mod short_forms;
mod sites;
mod takeovers;
mod targets;
mod testing_api;
mod user_programs;
mod vocabulary;
mod watch;
