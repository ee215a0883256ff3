//! The manual's blocks of Rust are excerpts of sources that Cargo compiles. This file has those that `examples` lacks.
//! Nothing calls them, so they cost only a check of their types.

use super::page::{self, Step};
use super::{pages, read};

/// Checks that the file `source` contains each paragraph of `text`, apart from white space.
pub(super) fn check_excerpt(source: &str, text: &str) -> Result<(), String> {
    let without_space = |code: &str| code.replace(char::is_whitespace, "");
    let compiled = without_space(&read(source));
    for paragraph in text.split("\n\n") {
        if !compiled.contains(&without_space(paragraph)) {
            return Err(format!("{source} lacks:\n{paragraph}"));
        }
    }
    Ok(())
}

#[test]
fn each_block_is_part_of_a_compiled_source() {
    let mut blocks = 0;
    for path in pages() {
        let steps = page::steps(&read(&path)).unwrap_or_else(|why| panic!("{path}:{why}"));
        for (line, step) in steps {
            if let Step::Compile { source, text } = step {
                check_excerpt(&source, &text).unwrap_or_else(|why| panic!("{path}:{line}: {why}"));
                blocks += 1;
            }
        }
    }
    assert!(blocks > 0);
}

#[expect(dead_code, reason = "only compiled")]
mod guide {
    fn main() -> Result<(), gristmill::Error> {
        let counts = gristmill::read_text("books/").split(|c| !c.is_alphanumeric()).count_by_value();
        println!("{:?}", counts.top(3, |(_, n)| *n)?);
        counts.write("words")?;
        Ok(())
    }

    fn with_settings(counts: &gristmill::Dataset<(String, u64)>) -> Result<(), gristmill::Error> {
        let mut settings = gristmill::dataset::Settings { threads: 4, ..Default::default() };
        settings.options.memory = 4 << 30;
        settings.options.reducers = Some(8);
        settings.options.skip_bad_records = 10;
        counts.with(settings).write("words")?;
        Ok(())
    }
}

#[expect(dead_code, unused_variables, reason = "only compiled")]
async fn use_the_client(password: &str) -> Result<(), Box<dyn std::error::Error>> {
    use gristmill::client::{Options, api::JobSpec};

    let client =
        Options::at("m1:7070,m2:7070,m3:7070").tls_ca("ca.pem").connect().await?.login("ann", password).await?;
    client.put("ann/in.txt", std::fs::File::open("in.txt")?).await?;
    let job = client.submit(JobSpec::new("wordcount", ["ann/in.txt"], "ann/words")).await?;
    client.wait(&job).await?;
    let counts = client.result(&job).await?.bytes(1 << 20).await?;
    Ok(())
}
