pub(crate) mod fixtures;
mod locks;
mod replica;
mod validation;
