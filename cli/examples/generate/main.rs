//! Updates the committed completions, manual pages and tables: `cargo run -p elastickv-admin --example generate`.

mod files;

use std::path::Path;

use elastickv_admin::man_pages;

#[expect(clippy::disallowed_methods, reason = "a tool of the source tree, not the program")]
fn main() -> Result<(), String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let path = root.join(files::DOCUMENT);
    let document = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    man_pages::write(&root, &files::generated_files(&document)?).map(drop)
}
