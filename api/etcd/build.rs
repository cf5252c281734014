//! Generates the messages and services from `proto/`.

use std::{env, path::PathBuf};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let descriptors = PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin");
    let client = env::var_os("CARGO_FEATURE_CLIENT").is_some();
    tonic_prost_build::configure()
        .build_client(client)
        .build_transport(false)
        .bytes(".")
        .codec_path("crate::wire::SmallCodec")
        .file_descriptor_set_path(&descriptors)
        .compile_protos(
            &["proto/rpc.proto", "proto/v3lock.proto", "proto/v3election.proto", "proto/health.proto"],
            &["proto"],
        )?;
    Ok(())
}
