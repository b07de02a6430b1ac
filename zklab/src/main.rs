//! The zklab binary.

fn main() -> std::process::ExitCode {
    zkd_runtime::use_builtin_name_services();
    zklab::cli::main()
}
