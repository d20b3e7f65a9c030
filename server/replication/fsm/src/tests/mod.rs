pub(crate) mod fixtures;
mod locks;
pub(crate) mod ranges;
mod replica;
mod validation;
