//! A program that runs jobs without Gristmill's command line.

use datasets::{cities, pagerank, word_count};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let report = match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["words", text, output] => word_count(text).write(output),
        ["pagerank", links, output] => pagerank(links, 20).write(output),
        ["cities", users, orders, output] => cities(users, orders).write_csv(output),
        _ => return Err("write: words TEXT OUTPUT, pagerank LINKS OUTPUT, or cities USERS ORDERS OUTPUT".into()),
    };
    println!("wrote {} records", report.map_err(|e| e.to_string())?.output_records);
    Ok(())
}
