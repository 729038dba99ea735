//! The test program that has all scenarios.

fn main() -> std::process::ExitCode {
    dolmen_e2e::main()
}
