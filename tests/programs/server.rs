//! The server with the feature `testing`.

fn main() {
    elastickv::main()
}
