//! The product and the manual stay within the sizes in `tests/rules/budget.toml`.

use crate::{files_ending_in, product, read, root};

fn assert_within_budget(name: &str, size: usize) {
    let (budgets, start) = (read("tests/rules/budget.toml"), format!("{name} = "));
    let budget = budgets.lines().find_map(|line| line.strip_prefix(&start)?.parse::<usize>().ok());
    let budget = budget.unwrap_or_else(|| panic!("tests/rules/budget.toml has no number {name}"));
    assert!(size <= budget, "{name} is {size}, and tests/rules/budget.toml allows {budget}");
    assert!(size > budget / 10 * 9, "{name} is only {size}: lower it in tests/rules/budget.toml");
}

#[test]
fn the_product_is_within_its_lines() {
    assert_within_budget("product_lines", product().iter().map(|(_, text)| text.lines().count()).sum());
}

#[test]
fn the_manual_is_within_its_words() {
    let pages = files_ending_in("md", &root().join("docs")).into_iter().chain(["README.md".into()]);
    assert_within_budget("manual_words", pages.map(|page| read(page).split_whitespace().count()).sum());
}
