//! The entry point of `elastickv-admin`. The implementation is in `lib.rs`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let exit = elastickv_admin::main(std::env::args_os().collect());
    ExitCode::from(exit.code())
}
