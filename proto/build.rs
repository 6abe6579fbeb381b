//! Compiles the `.proto` files with protox, so that nobody needs protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=tercet.proto");
    println!("cargo::rerun-if-changed=frontends.proto");
    let descriptors = protox::compile(["tercet.proto", "frontends.proto"], ["."])?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::Protobuf")
        .extern_path(".tercet.v1.VectorClock", "crate::clock::VectorClock")
        // These fields are rare and large. Unboxed, they would make every request and reply as large.
        .boxed(".tercet.v1.Request.op.sync")
        .boxed(".tercet.v1.Reply.result.synced")
        .boxed(".tercet.v1.Reply.result.version")
        .boxed(".tercet.v1.Reply.result.prepared")
        .boxed(".tercet.v1.Refused.flawed")
        .boxed(".tercet.frontends.v1.Input.open")
        .compile_fds(descriptors)?;
    Ok(())
}
