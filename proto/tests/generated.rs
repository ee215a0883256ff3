//! The committed code in `src/generated` equals what the .proto files give. After a change to one of those, write it anew:
//! `GRISTMILL_GENERATE=1 cargo test -p gristmill-proto`.

use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message as _;

/// Messages with secrets in them: `src/lib.rs` prints their names instead.
const SECRETS: &[&str] = &[
    "gristmill.v1.LoginRequest",
    "gristmill.v1.TokenResponse",
    "gristmill.v1.RefreshRequest",
    "gristmill.v1.ChangePasswordRequest",
    "gristmill.v1.RegisterRequest",
    "gristmill.v1.ValidateRequest",
    "gristmill.v1.AddUserRequest",
    "gristmill.v1.AddUserResponse",
    "gristmill.v1.ResetPasswordRequest",
    "gristmill.v1.ResetPasswordResponse",
    "gristmill.v1.CreateTokenResponse",
    "gristmill.internal.v1.UserRecord",
    "gristmill.internal.v1.ChangeUser",
    "gristmill.internal.v1.SessionRecord",
    "gristmill.internal.v1.OpenSession",
    "gristmill.internal.v1.RefreshSession",
    "gristmill.internal.v1.SigningKeyRecord",
];

const GRPC_ONLY: &str = r#"#[cfg(feature = "grpc")]"#;

/// The .proto files of a folder and those below, in order.
fn proto_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(proto_files(&path));
        } else if path.extension().is_some_and(|e| e == "proto") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Compiles the .proto files into `out`.
fn generate(out: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = proto_files(&root.join("gristmill"));
    let descriptors = protox::compile(&files, [root]).unwrap();
    let mut public = descriptors.clone();
    public.file.retain(|file| file.package() == "gristmill.v1");
    fs::write(out.join("descriptors.bin"), public.encode_to_vec()).unwrap();
    let mut internal = descriptors.clone();
    internal.file.retain(|file| file.package() != "gristmill.v1");
    internal.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(out.join("internal.bin"), internal.encode_to_vec()).unwrap();
    tonic_prost_build::configure()
        .skip_debug(SECRETS)
        // Errors have these large fields, and are returned by value.
        .boxed("fields")
        .boxed("next_step_fields")
        .client_mod_attribute(".", GRPC_ONLY)
        .server_mod_attribute(".", GRPC_ONLY)
        .bytes(".")
        .btree_map(".")
        .emit_rerun_if_changed(false)
        .out_dir(out)
        .compile_fds(descriptors)
        .unwrap();
    for package in ["gristmill.v1.rs", "gristmill.internal.v1.rs"].map(|name| out.join(name)) {
        let code = fs::read_to_string(&package).unwrap();
        fs::write(&package, with_own_futures(&code)).unwrap();
    }
}

/// Removes async-trait from the servers' traits. With it, the compiler checks in each method again that the whole server is `Send`, which
/// took a quarter of the servers' compile time.
fn with_own_futures(code: &str) -> String {
    let code = code.replace("    #[async_trait]\n", "");
    let mut methods = code.split("        async fn ");
    let before = methods.next().unwrap_or_default().to_string();
    methods.fold(before, |code, method| {
        let (signature, after) = method.split_once(';').unwrap();
        let (arguments, output) = signature.split_once(" -> ").unwrap();
        code + "        fn " + arguments + " -> impl Future<Output = " + output + "> + Send;" + after
    })
}

#[test]
fn committed_code_equals_the_proto_files() {
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/generated");
    if env::var_os("GRISTMILL_GENERATE").is_some() {
        return generate(&committed);
    }
    let fresh = tempfile::tempdir().unwrap();
    generate(fresh.path());
    let names = |folder: &Path| -> Vec<_> {
        let mut names: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(&committed), names(fresh.path()));
    for name in names(&committed) {
        let same = fs::read(committed.join(&name)).unwrap() == fs::read(fresh.path().join(&name)).unwrap();
        assert!(same, "{name:?} is outdated; run GRISTMILL_GENERATE=1 cargo test -p gristmill-proto");
    }
}
