//! Generates the gRPC servers. protox takes the place of an installed `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/csi.proto");
    let builder = tonic_prost_build::configure().build_client(false).btree_map(".").disable_comments(["."]);
    Ok(builder.use_arc_self(true).compile_fds(protox::compile(["csi.proto"], ["proto"])?)?)
}
