//! The program is a library, because Cargo starts on a binary only when all other crates are done.

fn main() -> std::process::ExitCode {
    tercet::run()
}
