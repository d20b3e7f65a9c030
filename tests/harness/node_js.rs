//! Node.js with pinned packages from npm.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::process::run;
use crate::{conda, workspace};

#[derive(Debug)]
pub struct NodeJs {
    pub program: PathBuf,
    pub modules: PathBuf,
}

impl NodeJs {
    /// Install the packages of `package-lock.json` in a directory below `tests`.
    pub fn install(directory: &str) -> Result<Self> {
        let npm = conda::find_or_install("npm", "nodejs=26")?;
        let (program, source) = (npm.with_file_name("node"), workspace::root().join("tests").join(directory));
        let locked = fs::read_to_string(source.join("package-lock.json"))?;
        let name = format!("{}-packages", directory.replace('/', "-"));
        let dir = workspace::install_once(&name, &locked, |dir| {
            fs::create_dir(dir)?;
            for file in ["package.json", "package-lock.json"] {
                fs::copy(source.join(file), dir.join(file))?;
            }
            let flags = ["--omit=optional", "--ignore-scripts", "--no-audit", "--no-fund"];
            run(Command::new(&program).current_dir(dir).arg(&npm).arg("ci").args(flags)).map(drop)
        })?;
        Ok(Self { program, modules: dir.join("node_modules") })
    }

    /// The variables with which a script finds the packages.
    pub fn environment(&self) -> Vec<(String, OsString)> {
        vec![("NODE_PATH".to_owned(), self.modules.clone().into())]
    }
}
