//! A SoftHSM token with a valid key named "kek". Each invalid key is named after its problem.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use elastickv_tests::process::run;
use elastickv_tests::{debian, workspace};

use super::servers::KEK;

pub const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
pub const PIN: &str = "canary-pin-4f7a19c2";
pub const WRONG_PIN: &str = "canary-pin-b83e60d5";
const HEADERS: &str = "/usr/include/p11-kit-1";
const CONFIG_VARIABLE: &str = "SOFTHSM2_CONF";

#[derive(Clone)]
pub struct SoftHsm {
    dir: PathBuf,
    module: PathBuf,
}

impl SoftHsm {
    pub fn require_packages() -> Result<()> {
        debian::require("softhsm2-util", "softhsm2")?;
        debian::require("pkcs11-tool", "opensc")?;
        ensure!(Path::new(HEADERS).exists(), "{HEADERS} is missing. Run `apt-get install libp11-kit-dev`");
        Ok(())
    }

    pub fn create(dir: PathBuf, python: &Path) -> Result<Self> {
        let hsm = Self::configure(dir)?;
        hsm.set_pin(PIN)?;
        hsm.shell(&format!("softhsm2-util --init-token --free --label ekv --so-pin {PIN} --pin {PIN}"))?;
        for name in [KEK, "second", "twice", "twice"] {
            let policy = run(Command::new(workspace::admin()?).args(["kms", "policy", &hsm.uri(name)]))?;
            hsm.shell(&format!("{} --pin {PIN}", policy.trim_end()))?;
        }
        let options = "--keygen --key-type GENERIC:32 --label wrong-type";
        hsm.shell(&format!("pkcs11-tool --module {MODULE} --pin {PIN} {options}"))?;
        let script = workspace::root().join("tests/python/restricted_hsm_keys.py");
        run(Command::new(python).arg(script).args([MODULE, PIN]).envs([hsm.variable()]))?;
        let source = workspace::root().join("tests/suites/keys/kms/faulty_hsm.c");
        let options = ["-shared", "-fPIC", "-I", HEADERS, &format!("-DSOFTHSM={MODULE:?}"), "-o"];
        run(Command::new("cc").args(options).args([hsm.with_faults().module, source]).arg("-ldl"))?;
        Ok(hsm)
    }

    /// The same token, behind a module that injects the faults of the proxy.
    pub fn with_faults(&self) -> Self {
        Self { module: self.dir.join("faulty_hsm.so"), ..self.clone() }
    }

    fn configure(dir: PathBuf) -> Result<Self> {
        fs::create_dir_all(dir.join("tokens"))?;
        fs::write(dir.join("conf"), format!("directories.tokendir = {}/tokens\n", dir.display()))?;
        Ok(Self { dir, module: MODULE.into() })
    }

    /// Copies the token. Each login rewrites a file of the token, so concurrent processes need separate copies.
    pub fn copy_to(&self, dir: PathBuf) -> Result<Self> {
        let copy = Self::configure(dir)?;
        run(Command::new("cp").arg("-r").arg(self.dir.join("tokens")).arg(&copy.dir))?;
        Ok(copy)
    }

    /// The environment variable that tells the PKCS#11 module where the token is.
    pub fn variable(&self) -> (String, String) {
        (CONFIG_VARIABLE.to_owned(), self.dir.join("conf").display().to_string())
    }

    pub fn uri(&self, name: &str) -> String {
        let (module, dir) = (self.module.display(), self.dir.display());
        format!("pkcs11:token=ekv;object={name}?module-path={module}&pin-source={dir}/pin")
    }

    /// Replace the content of the PIN file.
    pub fn set_pin(&self, pin: &str) -> Result<()> {
        fs::write(self.dir.join("pin.new"), format!("{pin}\n"))?;
        Ok(fs::rename(self.dir.join("pin.new"), self.dir.join("pin"))?)
    }

    fn shell(&self, script: &str) -> Result<String> {
        run(Command::new("sh").args(["-c", script]).envs([self.variable()]))
    }
}
