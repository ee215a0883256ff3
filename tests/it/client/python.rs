//! The example `examples/grpc/client.py`, with stubs that are generated from the .proto files.

use std::path::Path;

use super::{PASSWORD, TLS, large_text};
use crate::cluster::nodes::{Node, answered, files, logged_in, users};
use crate::program::{Folder, Running, ended};
use crate::tools;

#[test]
fn the_example_counts_words_with_and_without_tls() {
    let (python, root) = (tools::python("usual"), Path::new(env!("CARGO_MANIFEST_DIR")));
    for (of_node, of_client) in [("", ""), (TLS, "--tls-ca certs/ca.pem")] {
        let folder = Folder::new();
        let mut protoc = folder.command(&python);
        protoc.args(["-m", "grpc_tools.protoc", "--python_out=.", "--grpc_python_out=.", "-I"]).arg(root.join("proto"));
        let generated = ended(protoc.args(files(&root.join("proto/gristmill/v1"))).output().unwrap());
        assert_eq!(generated.code, Some(0), "{generated:?}");

        folder.out("certs init certs --name m");
        let node = Node::start(&folder, "serve", "node", &format!("{of_node}{}", users(&folder)));
        let at = format!("--at {} {of_client}", node.address);
        logged_in(&folder, &at);
        // A user without the rights of an administrator.
        let first = answered(|| folder.run(&format!("user add ann --role user {at}"))).out;
        let login =
            answered(|| folder.fed(&format!("login ann --password-stdin {at}"), format!("{first}{PASSWORD}\n")));
        assert_eq!(login.code, Some(0), "{login:?}");

        folder.file("in.txt", large_text());
        let example = |password: &str| {
            let mut command = folder.command(&python);
            command.arg(root.join("examples/grpc/client.py")).args([&node.address, "ann", "in.txt"]);
            command.args(of_client.split_whitespace()).env("PYTHONPATH", folder.path());
            let mut running = Running::start(command);
            running.feed(format!("{password}\n"));
            running.wait()
        };
        let done = example(PASSWORD);
        assert!(done.code == Some(0) && done.err.contains("JOB_STATE_COMPLETED: 1 of 1"), "{done:?}");
        assert_eq!(done.out, folder.out("run wordcount in.txt"));
        let refused = example("a wrong password");
        assert!(refused.code == Some(1) && refused.err.contains("UNAUTHENTICATED: the user or"), "{refused:?}");
    }
}
