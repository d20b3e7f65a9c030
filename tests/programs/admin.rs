//! `elastickv-admin` with the libraries of the tests.

use std::process::ExitCode;

fn main() -> ExitCode {
    let exit = elastickv_admin::main(std::env::args_os().collect());
    ExitCode::from(exit.code())
}
