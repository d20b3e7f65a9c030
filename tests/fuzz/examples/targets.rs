//! Lists the decoders. With the arguments NAME and DIRECTORY, this program writes the valid inputs of decoder NAME to
//! DIRECTORY.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a small program of its own")]

use std::error::Error;
use std::path::Path;

use elastickv_fuzz::{TARGETS, target};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(name), Some(dir)) = (arguments.next(), arguments.next()) else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        return Ok(());
    };
    let target = target(&name).ok_or_else(|| format!("unknown decoder {name}"))?;
    for (number, seed) in (target.seeds)().into_iter().enumerate() {
        std::fs::write(Path::new(&dir).join(format!("seed-{number}")), seed)?;
    }
    Ok(())
}
