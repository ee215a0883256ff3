//! The sums of Rust Datasets never wrap.

use gristmill::dataset::read_text;

use super::fails;
use crate::program::Folder;

#[test]
fn a_sum_that_overflows_fails_the_job() {
    let folder = Folder::new();
    let pixels = read_text(folder.file("pixels", "200\n100\n")).map(|line| line.parse::<u8>().unwrap());
    fails(pixels.sum(), "a sum overflows u8");
    fails(pixels.map(|pixel| (0_u8, pixel)).sum_by_key().collect(), "a sum overflows u8");
    assert_eq!(pixels.map(u64::from).sum().unwrap(), 300);
    assert_eq!(pixels.mean().unwrap(), Some(150.0));
}
