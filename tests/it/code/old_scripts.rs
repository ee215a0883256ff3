//! Jobs for earlier versions of Hadoop Streaming, with deprecated flags and old names of settings.

use crate::program::Folder;

fn folder(text: &str) -> Folder {
    let f = Folder::new();
    f.file("in", text);
    f
}

#[test]
fn outputs_are_compressed_by_settings() {
    let f = folder("b\t2\na\t1\n");
    let new = "mapreduce.output.fileoutputformat.compress";
    let codec = |name: &str| format!("{new}.codec=org.apache.hadoop.io.compress.{name}");
    for (name, part, magic) in [
        ("GzipCodec", "part-00000.gz", &b"\x1f\x8b"[..]),
        ("DefaultCodec", "part-00000.deflate", b"\x78\x9c"),
        ("BZip2Codec", "part-00000.bz2", b"BZh"),
        ("ZStandardCodec", "part-00000.zst", b"\x28\xb5\x2f\xfd"),
    ] {
        let args = ["-D", &format!("{new}=true"), "-D", &codec(name), "-input", "in", "-mapper", "cat"];
        let done = f.streaming(&[&["-output", name][..], &args].concat());
        assert_eq!(done.code, Some(0), "{}", done.err);
        assert_eq!(f.names(name), ["_SUCCESS", part]);
        assert!(std::fs::read(f.path().join(name).join(part)).unwrap().starts_with(magic), "{name}");
        assert_eq!(f.out(&format!("cat {name}")), "a\t1\nb\t2\n");
        // Another job detects the compression of the parts from their content.
        assert_eq!(f.part(&["-input", name, "-mapper", "cat"]), "a\t1\nb\t2\n");
    }
    let old = ["-jobconf", "mapred.output.compress=true", "-input", "in", "-mapper", "cat", "-reducer", "NONE"];
    assert_eq!(f.streaming(&[&old[..], &["-output", "old"]].concat()).code, Some(0));
    assert_eq!(f.names("old"), ["_SUCCESS", "part-00000.deflate"]);
    let flag = f.streaming(&[&old[..], &["-output", "flag", "--compress", "zstd"]].concat());
    assert_eq!((flag.code, f.names("flag")), (Some(0), vec!["_SUCCESS".to_string(), "part-00000.zst".into()]));
    let snappy = f.streaming(&[&old[..], &["-D", &codec("SnappyCodec"), "-output", "out"]].concat());
    assert!(snappy.code == Some(2) && snappy.err.contains("cannot be compressed with"), "{}", snappy.err);
}

#[test]
fn deprecated_flags_have_their_effect() {
    let f = folder("a.1.x\nb.2.y\n");
    f.file("more", "c.3.z\n");
    f.file("map.sh", "#!/bin/sh\nread suffix < list\nsed \"s/$/$suffix/\"\n");
    f.file("one", "!\n");
    let made = f.command("tar").args(["czf", "lib.tar.gz", "one"]).output().unwrap();
    assert!(made.status.success());
    let line = "-fs local -jt local -libjars x.jar -verbose -debug -background -input in more -mapper map.sh \
        -file map.sh one -cacheFile one#list -cacheArchive lib.tar.gz#lib -reducer sh_-c_'cat;cat_lib/one' \
        -jobconf stream.map.output.field.separator=. -Dstream.num.map.output.key.fields=2 -numReduceTasks 1";
    let args: Vec<String> = line.split_whitespace().map(|word| word.replace('_', " ")).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    assert_eq!(f.part(&args), "a.1\tx!\nb.2\ty!\nc.3\tz!\n!\t\n");
}

#[test]
fn configuration_files_have_the_precedence_of_hadoop() {
    let f = folder("a\n");
    f.file(
        "one.xml",
        "\u{feff}<?xml version='1.0'?>\r\n<?xml-stylesheet type='text/xsl' href='configuration.xsl'?>
        <configuration><!-- <property name='a' value='comment'/> -->
          <property><name> a </name><value>one</value><description>a value</description></property>
          <property><final>true</final><value>one</value><name>b</name></property>
          <property><name>c</name><value>one</value><final>true</final></property>
          <property><name>d</name><value>one</value></property>
          <property><name>e</name><value> &lt;&#65;<![CDATA[&>]]>${a}${c}${env.NO_SUCH_NAME:-x}${open}</value></property>
          <property><name>mapred.textoutputformat.separator</name><value>;</value><final>true</final></property>
        </configuration>",
    );
    f.file(
        "two.xml",
        "<configuration><property name='a' value='two'/><property name='b' value='two'/>
          <property><name>d</name><value/></property>
          <property name='mapreduce.output.textoutputformat.separator' value=':'/></configuration>",
    );
    f.file("map.sh", "#!/bin/sh\necho \"$a|$b|$c|$d|$e\"\n");
    let line = "-D c=flag -conf one.xml -additionalconfspec two.xml -input in -mapper map.sh";
    assert_eq!(f.part(&line.split(' ').collect::<Vec<_>>()), "two|one|flag|one| <A&>twoflagx${open};\n");
}

#[test]
fn wrong_configuration_files_are_refused() {
    let f = folder("a\n");
    let within = |text: &str| format!("<configuration>\n{text}</configuration>").into_bytes();
    let refused = |message: &str| {
        let done = f.streaming(&["-conf", "job.xml", "-input", "in", "-output", "out", "-mapper", "cat"]);
        assert!(done.code == Some(2) && done.err.contains(message), "{message}: {}", done.err);
    };
    refused("cannot read -conf job.xml: No such file");
    for (bytes, message) in [
        (b"a=b\n".to_vec(), "the file ends before </configuration>"),
        (b"<configuration><property name='a' value='b'/>".to_vec(), "the file ends before </configuration>"),
        (b"<project/>".to_vec(), "the outer element must be <configuration>"),
        (b"<configuration>\xe9</configuration>".to_vec(), "it is not UTF-8"),
        (within(&" ".repeat(1 << 20)), "it exceeds 1 MiB"),
        (within("<property><name>a</value></property>"), "job.xml: line 2: "),
        (within("<property><name>a</name><value>&own;</value></property>"), "job.xml: line 2: "),
        (within("<xi:include href='other.xml'/>"), "xi:include is not supported"),
        (within("<property name='a=b' value='c'/>"), "a name must not contain '='"),
        (within("<property name='a' value='x${a}'/>"), "the setting a of -conf refers to itself"),
    ] {
        f.file("job.xml", bytes);
        refused(message);
    }
}

#[test]
fn files_in_the_output_folder_of_a_task_are_published() {
    let f = folder("a\nb\n");
    let script = "#!/bin/sh\ncd $mapred_work_output_dir\nmkdir -p cdx\ncat > cdx/$mapred_task_partition\necho done\n\
        case $mapred_task_id in *_r_*_0) touch failed; exit 1; esac\n";
    f.file("index.sh", script);
    let args = ["-input", "in", "-mapper", "cat", "-file", "index.sh", "-reducer", "index.sh", "-output"];
    let done = f.streaming(&[&args[..], &["out"]].concat());
    assert_eq!(done.code, Some(0), "{}", done.err);
    assert_eq!(f.names("out"), ["_SUCCESS", "cdx", "part-00000"]);
    assert_eq!((f.read("out/cdx/0"), f.read("out/part-00000")), ("a\t\nb\t\n".into(), "done\t\n".into()));
    let refused = |script: &str, why: &str| {
        f.file("leave.sh", format!("#!/bin/sh\n{script}\n"));
        let done = f.streaming(&["-input", "in", "-output", "no", "-mapper", "leave.sh", "-file", "leave.sh"]);
        assert!(done.code == Some(2) && done.err.contains(why), "{}", done.err);
        assert!(!f.path().join("no").exists());
    };
    refused("echo x > $mapred_work_output_dir/part-00000", "this name is reserved");
    refused("ln -s /etc/passwd $mapred_work_output_dir/x", "x is not a regular file");
}

#[test]
fn input_formats_divide_the_input_as_in_hadoop() {
    let f = folder("one\ntwo\nthree\n");
    let lines = ["-inputformat", "org.apache.hadoop.mapred.lib.NLineInputFormat", "-input", "in", "-reducer", "NONE"];
    let mapper = ["-mapper", "paste -sd,", "--no-trailing-tab"];
    assert_eq!(f.parts(&[&lines[..], &mapper].concat()), ["0\tone\n", "4\ttwo\n", "8\tthree\n"]);
    let two = ["-D", "mapred.line.input.format.linespermap=2", "-D", "stream.map.input.ignoreKey=true"];
    assert_eq!(f.parts(&[&two[..], &lines, &mapper].concat()), ["one,two\n", "three\n"]);
    f.file("more", "four\n");
    let combined = ["-inputformat", "CombineTextInputFormat", "-input", "in", "more", "-reducer", "NONE"];
    assert_eq!(f.parts(&[&two[2..], &combined, &mapper].concat()), ["one,two,three,four\n"]);
    assert_eq!(f.parts(&[&["--combine-files"], &combined[2..], &mapper].concat()), ["one,two,three,four\n"]);
    let both = f.streaming(&[&["--combine-files", "-output", "no"], &lines[..], &mapper].concat());
    assert!(both.code == Some(2) && both.err.contains("leave --combine-files out"), "{}", both.err);
}

#[test]
fn unknown_settings_are_noted_once() {
    let f = folder("a\n");
    let args = ["-D", "mapreduce.job.reducers=4", "-D", "mapred.child.java.opts=-Xmx1g", "-D", "mapred.reduce.tasks=1"];
    let more = ["-D", "mapreduce.job.reduces=2", "-input", "in", "-output", "out", "-mapper", "cat"];
    let done = f.streaming(&[&args[..], &more].concat());
    assert_eq!(f.names("out"), ["_SUCCESS", "part-00000", "part-00001"], "the last value counts");
    assert_eq!(done.err.matches("mapreduce.job.reducers").count(), 1, "{}", done.err);
    assert!(done.err.contains("are the same setting") && !done.err.contains("java.opts"), "{}", done.err);
}

#[test]
fn scripts_in_the_current_folder_are_found() {
    let f = folder("b\na\n");
    f.file("map.py", "import sys\nprint(open('words').read() + sys.stdin.readline().strip())\n");
    f.file("words", "from a file ");
    let done = ["-input", "in", "-reducer", "NONE", "--no-trailing-tab", "-mapper"];
    assert_eq!(f.part(&[&done[..], &["sh -c 'python3 map.py; cat words'"]].concat()), "from a file b\nfrom a file \n");
    let elsewhere = f.streaming(&["-input", "in", "-output", "out", "-mapper", "python3 none.py", "--temp-dir", "."]);
    assert!(elsewhere.code == Some(3) && elsewhere.err.contains("ship missing files with --file"), "{}", elsewhere.err);
}

/// A virtual environment has links to its own files, and one to the system's interpreter.
#[test]
fn packed_environments_run() {
    let f = folder("a\n");
    f.file("env/lib/words.txt", "of the environment\n");
    f.file("env/bin/run", "#!/bin/sh\ncat env/share/words.txt\n");
    let pack = "chmod +x env/bin/run && ln -s lib env/share && ln -s run env/bin/program && ln -s $(readlink -f /bin/sh) env/bin/sh \
        && tar czf env.tar.gz -C env .";
    assert!(f.command("sh").args(["-c", pack]).status().unwrap().success());
    let run = |mapper| {
        let args = ["-archives", "env.tar.gz#env", "-input", "in", "-reducer", "NONE", "--no-trailing-tab"];
        f.part(&[&args[..], &["-mapper", mapper]].concat())
    };
    assert_eq!(run("env/bin/program"), "of the environment\n");
    assert_eq!(run("env/bin/sh -c 'cat env/share/words.txt'"), "of the environment\n");
}

#[test]
fn failures_name_common_mistakes_of_commands_and_scripts() {
    let f = folder("a\n");
    f.file("windows.py", "#!/usr/bin/env python3\r\nprint(1)\r\n");
    f.file("windows.sh", "#!/bin/sh\r\ncat\r\n");
    f.file("marked.py", "\u{feff}#!/usr/bin/env python3\nprint(1)\n");
    f.file("bare.py", "print(1)\n");
    let error = |mapper: &str| {
        let done = f.streaming(&["-D", "mapreduce.map.maxattempts=1", "-input", "in", "-mapper", mapper]);
        assert_eq!(done.code, Some(3), "{mapper}: {}", done.err);
        done.err
    };
    for (mapper, cause) in [
        ("grep a | cut -f1", "commands run without a shell"),
        ("windows.py", "Windows line ends"),
        ("windows.sh", "Windows line ends"),
        ("marked.py", "byte order mark"),
        ("bare.py", "add a '#!' line"),
    ] {
        let error = error(mapper);
        assert!(error.contains(cause) && !error.contains("ship "), "{mapper}: {error}");
    }
    assert!(!error("cut -d | -f 0").contains("shell"));
}
