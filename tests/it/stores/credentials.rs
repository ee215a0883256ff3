//! Where credentials for S3 come from. A test server replaces the machine's metadata service.

use super::emulators::{Emulator, KEYS};
use crate::http::{Answer, listen, serve};
use crate::program::{Folder, TEXT, ended};

#[test]
#[ignore = "needs MinIO"]
fn credentials_are_found_where_the_aws_command_line_finds_them() {
    let s3 = Emulator::s3();
    let (key, secret) = KEYS;
    let json =
        format!(r#""AccessKeyId": "{key}", "SecretAccessKey": "{secret}", "Expiration": "2099-01-01T00:00:00Z""#);
    let role = format!(r#"{{"Code": "Success", "Token": "", {json}}}"#);
    let metadata = listen(move |stream| {
        serve(stream, |request| {
            let headers = vec![("x-aws-ec2-metadata-token-ttl-seconds", "600".into())];
            let body = if request.path().ends_with("/role") { role.as_str() } else { "role" };
            Answer { headers, body: body.into(), ..Answer::of(200) }
        })
    });
    let (folder, metadata, endpoint) = (Folder::new(), format!("http://{metadata}"), format!("http://{}", s3.address));
    folder.file("in.txt", TEXT);
    let keys = |profile: &str, secret: &str| {
        format!("[{profile}]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\n")
    };
    folder.file("home/.aws/credentials", keys("default", secret) + &keys("wrong", "another"));
    let process = folder.file("process.json", format!(r#"{{"Version": 1, {json}}}"#));
    let profile =
        format!("[profile process]\ncredential_process = cat {}\nendpoint_url = {endpoint}\n", process.display());
    folder.file("home/.aws/config", profile);
    // Outside of a cloud, the metadata address may not answer at all.
    let silent = listen(|mut client| std::io::copy(&mut client, &mut std::io::sink()).map(drop));
    let silent = format!("http://{silent}");
    let no_machine = ("AWS_EC2_METADATA_DISABLED", "true");
    for (n, (home, variables, code, said)) in [
        ("home", vec![no_machine], 0, "wrote"),
        ("home", vec![no_machine, ("AWS_PROFILE", "process"), ("AWS_ENDPOINT_URL", "")], 0, "wrote"),
        ("home", vec![("AWS_PROFILE", "wrong")], 4, "SignatureDoesNotMatch"),
        (
            "home",
            vec![("AWS_PROFILE", "wrong"), ("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret)],
            0,
            "wrote",
        ),
        ("home", vec![("AWS_PROFILE", "typo")], 4, "the profile 'typo'"),
        ("none", vec![("AWS_PROFILE", "typo")], 4, "the profile 'typo'"),
        ("none", vec![], 0, "wrote"),
        ("none", vec![("AWS_METADATA_ENDPOINT", &silent)], 4, "no credentials found"),
        ("none", vec![no_machine], 4, "for a public bucket, AWS_SKIP_SIGNATURE=true"),
        (
            "home",
            vec![("AWS_ALLOW_HTTP", "false")],
            4,
            "has no TLS; use https://, or allow it with AWS_ALLOW_HTTP=true",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let mut run = folder.gristmill(&format!("run wordcount in.txt -o {}", s3.url(&format!("credentials/{n}"))));
        run.env_clear().env("HOME", folder.path().join(home)).env("PATH", std::env::var_os("PATH").unwrap());
        run.envs([("AWS_ENDPOINT_URL", &endpoint), ("AWS_METADATA_ENDPOINT", &metadata)]).env("AWS_ALLOW_HTTP", "true");
        let done = ended(run.envs(variables.clone()).output().unwrap());
        assert!(done.code == Some(code) && done.err.contains(said), "{variables:?}: {done:?}");
    }
}

#[test]
fn the_password_in_an_endpoint_is_not_logged() {
    let f = Folder::new();
    let mut serve = f.gristmill("serve --no-login --data data --listen 127.0.0.1:0 --store s3://bucket/prefix");
    let failed = ended(serve.env("AWS_ENDPOINT_URL", "http://ann:millstone@127.0.0.1:9").output().unwrap());
    assert!(failed.err.contains("http://127.0.0.1:9/bucket") && !failed.err.contains("millstone"), "{failed:?}");
}
