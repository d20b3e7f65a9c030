//! The `elastickv` server. One process is one node.

fn main() {
    elastickv::main()
}
